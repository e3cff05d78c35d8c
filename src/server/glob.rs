//! The patterns of `KEYS` and `PSUBSCRIBE`, as Redis reads them: `*`, `?`, `[a-c]`, `[^a]`, and `\`
//! before a literal byte.

/// The steps of one [`GlobBudget`], which take some milliseconds. A step reads one byte of a
/// pattern.
const SHARED_STEPS: usize = 1 << 22;
/// Each match has these steps for itself. So short patterns and names are always matched, however
/// many there are.
const OWN_STEPS: usize = 1 << 10;

/// Limits the work of all matches for one message or command.
pub(crate) struct GlobBudget(usize);

impl GlobBudget {
    pub(crate) fn new() -> Self {
        Self(SHARED_STEPS)
    }

    /// Whether the pattern matches the name. `None` if the budget is too small to decide.
    pub(crate) fn matches(&mut self, pattern: &[u8], name: &[u8]) -> Option<bool> {
        let mut steps = OWN_STEPS + self.0;
        let answer = search(pattern, name, &mut steps);
        self.0 = self.0.min(steps);
        answer
    }
}

/// For the names of commands and settings, which are too short to use up a budget.
pub(crate) fn matches(pattern: &[u8], name: &[u8]) -> bool {
    GlobBudget::new().matches(pattern, name) == Some(true)
}

/// Counts `steps` down, and gives up at zero.
fn search(mut pattern: &[u8], mut name: &[u8], steps: &mut usize) -> Option<bool> {
    if name.is_empty() {
        return Some(matches!(pattern, b"" | b"*"));
    }
    // The pattern after the last `*`, and the part of the name that this `*` has not taken.
    let mut star = None;
    while let [byte, others @ ..] = name
        && pattern != b"*"
    {
        *steps = steps.checked_sub(1)?;
        if let [b'*', rest @ ..] = pattern {
            pattern = rest;
            star = Some((rest, name));
        } else if let Some(rest) = step(pattern, *byte, steps) {
            pattern = rest;
            name = others;
        } else if let Some((rest, [_, later @ ..])) = star {
            pattern = rest;
            name = later;
            star = Some((rest, later));
        } else {
            return Some(false);
        }
    }
    Some(pattern.iter().all(|&byte| byte == b'*'))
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
    *steps = steps.saturating_sub(pattern.len() - rest.len() - 1);
    is_match.then_some(rest)
}

/// Whether the byte is in the class, and the pattern after it. The end of the pattern closes a
/// class, too.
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

    #[test]
    fn long_matches_share_a_budget_and_short_ones_need_none() {
        let pattern = format!("*{}b", "a".repeat(1000));
        let name = "a".repeat(4000);
        let mut budget = GlobBudget::new();
        let mut matches = |pattern: &str| budget.matches(pattern.as_bytes(), name.as_bytes());
        assert_eq!(matches(&pattern), Some(false));
        assert_eq!(matches(&pattern), None);
        assert_eq!(matches("a*"), Some(true));
        assert_eq!(matches("b*"), Some(false));
    }
}
