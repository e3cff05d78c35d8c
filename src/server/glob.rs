//! The patterns of `KEYS` and `PSUBSCRIBE`, as Redis reads them: `*`, `?`, `[a-c]`, `[^a]`, and `\` before a literal byte.

/// A match is given up after reading this many bytes of the pattern, which takes some milliseconds. Only a pattern and a name
/// of thousands of bytes each can need more.
const MAX_STEPS: usize = 1 << 22;

/// Whether the pattern matches the name.
pub(crate) fn matches(mut pattern: &[u8], mut name: &[u8]) -> bool {
    if name.is_empty() {
        return matches!(pattern, b"" | b"*");
    }
    // The pattern after the last `*`, and the part of the name that this `*` has not taken.
    let (mut star, mut steps) = (None, 0);
    while let [byte, others @ ..] = name {
        steps += 1;
        if steps > MAX_STEPS {
            return false;
        } else if let [b'*', rest @ ..] = pattern {
            (pattern, star) = (rest, Some((rest, name)));
        } else if let Some(rest) = step(pattern, *byte, &mut steps) {
            (pattern, name) = (rest, others);
        } else if let Some((rest, [_, later @ ..])) = star {
            (pattern, name, star) = (rest, later, Some((rest, later)));
        } else {
            return false;
        }
    }
    pattern.iter().all(|&byte| byte == b'*')
}

/// The rest of the pattern, if its first element matches the byte.
fn step<'p>(pattern: &'p [u8], byte: u8, steps: &mut usize) -> Option<&'p [u8]> {
    let (is_match, rest) = match pattern {
        [] => return None,
        [b'?', rest @ ..] => (true, rest),
        [b'[', b'^', rest @ ..] => {
            let (is_member, rest) = class(rest, byte);
            (!is_member, rest)
        }
        [b'[', rest @ ..] => class(rest, byte),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte, rest),
    };
    *steps += pattern.len() - rest.len() - 1;
    is_match.then_some(rest)
}

/// Whether the byte is in the class, and the pattern after it. The end of the pattern closes a class, too.
fn class(mut pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut is_member = false;
    loop {
        let (one, other, rest) = match pattern {
            [b']', rest @ ..] | rest @ [] => return (is_member, rest),
            [one, b'-', other, rest @ ..] if *one != b'\\' => (one, other, rest),
            [b'\\', one, rest @ ..] | [one, rest @ ..] => (one, one, rest),
        };
        is_member |= (one.min(other)..=one.max(other)).contains(&&byte);
        pattern = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_means_what_it_says() {
        for (pattern, name, meant) in [
            ("*", "", true),
            ("*", "a", true),
            ("a*", "abc", true),
            ("a*c", "abcbc", true),
            ("a*d", "abc", false),
            ("a?c", "abc", true),
            ("a?c", "ac", false),
            ("", "a", false),
            ("*b*", "abc", true),
            ("abc", "abc", true),
            ("abc*", "ab", false),
        ] {
            assert_eq!(
                matches(pattern.as_bytes(), name.as_bytes()),
                meant,
                "{pattern} {name}"
            );
        }
        let long = "a".repeat(20_000);
        assert!(!matches(b"*a*a*a*a*b", long.as_bytes()));
    }
}
