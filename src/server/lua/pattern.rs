//! The patterns of Lua 5.1 (section 5.4.1 of its manual).
//!
//! Lua's own matcher can take exponential time, cannot be interrupted, and recurses on the C stack.
//! This one counts its steps and keeps its choices in a list. A pattern has no alternatives or
//! repeated groups. So the list has at most one choice for each item, and backtracking need not
//! undo captures: the next attempt overwrites them.

use std::ops::Range;

use super::convert::until_zero;

const MAX_CAPTURES: usize = 32;
/// A longer pattern is refused, since its items take 50 times its size.
const MAX_LENGTH: usize = 32 << 10;
const STEPS_PER_CHECK: usize = 8192;

/// Why a search has no result.
#[derive(Clone, Copy, Debug)]
pub(super) enum MatchError {
    /// The pattern is wrong. The text is Lua's.
    Pattern(&'static str),
    /// The caller's check has ended the search.
    Interrupted,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Capture {
    /// `(` without `)`.
    Unfinished(usize),
    Text(usize, usize),
    /// `()`.
    Position(usize),
}

/// A set of bytes.
#[derive(Clone, Copy, Default)]
struct ByteSet([u64; 4]);

impl ByteSet {
    fn contains(&self, byte: u8) -> bool {
        (self.0[usize::from(byte / 64)] >> (byte % 64)) & 1 == 1
    }

    fn with(mut self, bytes: impl IntoIterator<Item = u8>) -> Self {
        for byte in bytes {
            self.0[usize::from(byte / 64)] |= 1 << (byte % 64);
        }
        self
    }

    fn inverted_if(self, condition: bool) -> Self {
        Self(self.0.map(|word| if condition { !word } else { word }))
    }

    /// Adds the bytes of `%letter`.
    fn with_class(self, letter: u8) -> Self {
        let ranges: &[u8] = match letter.to_ascii_lowercase() {
            b'a' => b"AZaz",
            b'c' => b"\0\x1f\x7f\x7f",
            b'd' => b"09",
            b'l' => b"az",
            b'p' => b"!/:@[`{~",
            b's' => b"\t\r  ",
            b'u' => b"AZ",
            b'w' => b"09AZaz",
            b'x' => b"09AFaf",
            b'z' => b"\0\0",
            _ => return self.with([letter]),
        };
        let class = Self::default().with(ranges.chunks(2).flat_map(|ends| ends[0]..=ends[1]));
        let class = class.inverted_if(letter.is_ascii_uppercase());
        Self(std::array::from_fn(|at| self.0[at] | class.0[at]))
    }
}

#[derive(Clone, Copy)]
enum PatternItem {
    /// From `min` to `max` bytes of the set, as many as possible.
    Greedy {
        set: ByteSet,
        min: usize,
        max: usize,
    },
    /// Bytes of the set, as few as possible.
    Lazy(ByteSet),
    Open(usize),
    Close(usize),
    Position(usize),
    /// The text of an earlier capture.
    Again(usize),
    Balanced(u8, u8),
    Frontier(ByteSet),
    End,
    /// Lua reports a mistake only when a match gets that far.
    Mistake(&'static str),
}

#[derive(Default)]
struct PatternParser<'a> {
    rest: &'a [u8],
    captures: usize,
    open: Vec<usize>,
}

impl PatternParser<'_> {
    fn item(&mut self) -> Result<PatternItem, &'static str> {
        let (item, rest) = match self.rest {
            [b'(', ..] if self.captures == MAX_CAPTURES => return Err("too many captures"),
            [b'(', b')', rest @ ..] => (PatternItem::Position(self.new_capture()), rest),
            [b'(', rest @ ..] => {
                self.open.push(self.captures);
                (PatternItem::Open(self.new_capture()), rest)
            }
            [b')', rest @ ..] => (
                PatternItem::Close(self.open.pop().ok_or("invalid pattern capture")?),
                rest,
            ),
            [b'$', rest @ ..] if rest.is_empty() => (PatternItem::End, rest),
            [b'%', b'b', open, close, rest @ ..] => (PatternItem::Balanced(*open, *close), rest),
            [b'%', b'b', ..] => return Err("unbalanced pattern"),
            [b'%', b'f', rest @ ..] => {
                let rest = rest.strip_prefix(b"[");
                let (set, rest) = brackets(rest.ok_or("missing '[' after '%f' in pattern")?)?;
                (PatternItem::Frontier(set), rest)
            }
            [b'%', digit @ b'0'..=b'9', rest @ ..] => {
                let index = usize::from(digit.wrapping_sub(b'1'));
                if index >= self.captures || self.open.contains(&index) {
                    return Err("invalid capture index");
                }
                (PatternItem::Again(index), rest)
            }
            rest => repetition(rest)?,
        };
        self.rest = rest;
        Ok(item)
    }

    fn new_capture(&mut self) -> usize {
        self.captures += 1;
        self.captures - 1
    }
}

/// Reads a set and its quantifier.
fn repetition(pattern: &[u8]) -> Result<(PatternItem, &[u8]), &'static str> {
    let empty = ByteSet::default();
    let (set, rest) = match pattern {
        [] | [b'%'] => return Err("malformed pattern (ends with '%')"),
        [b'%', letter, rest @ ..] => (empty.with_class(*letter), rest),
        [b'[', rest @ ..] => brackets(rest)?,
        [b'.', rest @ ..] => (empty.inverted_if(true), rest),
        [byte, rest @ ..] => (empty.with([*byte]), rest),
    };
    let (min, max, rest) = match rest {
        [b'-', rest @ ..] => return Ok((PatternItem::Lazy(set), rest)),
        [b'?', rest @ ..] => (0, 1, rest),
        [b'*', rest @ ..] => (0, usize::MAX, rest),
        [b'+', rest @ ..] => (1, usize::MAX, rest),
        _ => (1, 1, rest),
    };
    Ok((PatternItem::Greedy { set, min, max }, rest))
}

/// Reads a set, after its `[`.
fn brackets(pattern: &[u8]) -> Result<(ByteSet, &[u8]), &'static str> {
    let is_inverted = pattern.starts_with(b"^");
    let pattern = &pattern[usize::from(is_inverted)..];
    let mut end = 0;
    loop {
        end += match pattern.get(end) {
            None => return Err("malformed pattern (missing ']')"),
            Some(b']') if end > 0 => break,
            Some(b'%') => 2,
            Some(_) => 1,
        };
    }
    let mut set = ByteSet::default();
    let mut members = &pattern[..end];
    loop {
        (set, members) = match members {
            [] => return Ok((set.inverted_if(is_inverted), &pattern[end + 1..])),
            // A range has taken the first half of `%%`, so the second half escapes the bracket.
            [b'%'] => (set.with(*b"]"), &[][..]),
            [b'%', letter, rest @ ..] => (set.with_class(*letter), rest),
            [low, b'-', high, rest @ ..] => (set.with(*low..=*high), rest),
            [byte, rest @ ..] => (set.with([*byte]), rest),
        };
    }
}

/// An item that has matched up to `end`, and may match in another way.
struct BacktrackPoint {
    item: usize,
    /// The lowest `end` of a greedy item.
    shortest: usize,
    end: usize,
}

/// Searches one text for one pattern.
pub(super) struct Matcher<'a> {
    text: &'a [u8],
    items: Vec<PatternItem>,
    choices: Vec<BacktrackPoint>,
    /// The captures of the latest match.
    pub(super) captures: Vec<Capture>,
    steps: usize,
    may_go_on: &'a dyn Fn() -> bool,
}

impl<'a> Matcher<'a> {
    /// `^` has no special meaning here. The search calls `may_go_on` every few thousand steps.
    pub(super) fn new(text: &'a [u8], pattern: &[u8], may_go_on: &'a dyn Fn() -> bool) -> Self {
        let mut parser = PatternParser {
            rest: until_zero(pattern),
            ..PatternParser::default()
        };
        let mut items = vec![];
        if parser.rest.len() > MAX_LENGTH {
            items.push(PatternItem::Mistake("pattern too complex"));
        }
        while !parser.rest.is_empty() && !matches!(items.last(), Some(PatternItem::Mistake(_))) {
            items.push(parser.item().unwrap_or_else(PatternItem::Mistake));
        }
        Self {
            text,
            items,
            choices: vec![],
            captures: vec![Capture::Position(0); parser.captures],
            steps: 0,
            may_go_on,
        }
    }

    /// The first match that starts within `starts`.
    pub(super) fn find(
        &mut self,
        starts: Range<usize>,
    ) -> Result<Option<Range<usize>>, MatchError> {
        for start in starts {
            if let Some(end) = self.match_at(start)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    fn match_at(&mut self, start: usize) -> Result<Option<usize>, MatchError> {
        self.choices.clear();
        let mut item = 0;
        let mut at = start;
        loop {
            self.steps += 1;
            if self.steps >= STEPS_PER_CHECK {
                self.steps = 0;
                if !(self.may_go_on)() {
                    return Err(MatchError::Interrupted);
                }
            }
            if item == self.items.len() {
                return Ok(Some(at));
            }
            let matched = self.step(item, at)?.map(|end| (item, end));
            let Some((matched, end)) = matched.or_else(|| self.backtrack()) else {
                return Ok(None);
            };
            item = matched + 1;
            at = end;
        }
    }

    /// Matches one item in its preferred way, and returns where that ends.
    fn step(&mut self, item: usize, at: usize) -> Result<Option<usize>, MatchError> {
        let rest = &self.text[at..];
        let length = match self.items[item] {
            PatternItem::Greedy { ref set, min, max } => {
                let members = rest
                    .iter()
                    .take(max)
                    .take_while(|&&byte| set.contains(byte));
                let count = members.count();
                self.steps += count;
                if count > min {
                    let shortest = at + min;
                    let end = at + count;
                    self.choices.push(BacktrackPoint {
                        item,
                        shortest,
                        end,
                    });
                }
                (count >= min).then_some(count)
            }
            PatternItem::Lazy(_) => {
                let shortest = at;
                let end = at;
                self.choices.push(BacktrackPoint {
                    item,
                    shortest,
                    end,
                });
                Some(0)
            }
            PatternItem::Open(index) => self.capture(index, Capture::Unfinished(at)),
            PatternItem::Position(index) => self.capture(index, Capture::Position(at)),
            PatternItem::Close(index) => {
                let (Capture::Unfinished(start)
                | Capture::Text(start, _)
                | Capture::Position(start)) = self.captures[index];
                self.capture(index, Capture::Text(start, at))
            }
            PatternItem::Again(index) => match self.captures[index] {
                Capture::Text(start, end) => {
                    self.steps += end - start;
                    rest.starts_with(&self.text[start..end])
                        .then_some(end - start)
                }
                _ => None,
            },
            PatternItem::Balanced(open, close) if rest.first() == Some(&open) => {
                let mut depth = 1_usize;
                let last = rest[1..].iter().position(|&byte| {
                    if byte == close {
                        depth -= 1;
                    } else if byte == open {
                        depth += 1;
                    }
                    depth == 0
                });
                self.steps += last.unwrap_or(rest.len());
                last.map(|last| last + 2)
            }
            PatternItem::Balanced(..) => None,
            PatternItem::Frontier(ref set) => {
                let has = |byte: Option<&u8>| set.contains(byte.copied().unwrap_or(0));
                (!has(self.text[..at].last()) && has(rest.first())).then_some(0)
            }
            PatternItem::End => rest.is_empty().then_some(0),
            PatternItem::Mistake(text) => return Err(MatchError::Pattern(text)),
        };
        Ok(length.map(|length| at + length))
    }

    #[expect(clippy::unnecessary_wraps, reason = "the length of a step")]
    fn capture(&mut self, index: usize, capture: Capture) -> Option<usize> {
        self.captures[index] = capture;
        Some(0)
    }

    /// Changes the latest choice that has another way left. Returns its item and its new end.
    fn backtrack(&mut self) -> Option<(usize, usize)> {
        loop {
            let choice = self.choices.last_mut()?;
            let next = self.text.get(choice.end);
            match &self.items[choice.item] {
                PatternItem::Lazy(set) if next.is_some_and(|&byte| set.contains(byte)) => {
                    choice.end += 1;
                }
                PatternItem::Greedy { .. } if choice.end > choice.shortest => choice.end -= 1,
                _ => {
                    self.choices.pop();
                    continue;
                }
            }
            return Some((choice.item, choice.end));
        }
    }
}
