//! Rewrites `a .. b + 1` as `f(a) .. f(b + 1)`, since no metamethod runs when `..` prints a number.
//!
//! The source has compiled, so its lexemes are enough to find the operands. Each is a longest run
//! of values, suffixes, and operators that bind more tightly than `..`. Lines keep their numbers.

use memchr::memmem;
use mlua::Result;

/// The global function that gets each operand.
pub(super) const CONVERTER: &str = "__tenure_digits";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Lexeme {
    /// White space or a comment.
    Blank,
    Name,
    /// A number, `nil`, `true`, `false` or `...`.
    Constant,
    String,
    /// `(` or `[`.
    Bracket,
    Brace,
    Function,
    /// `do` or `if`, which have an `end`.
    Block,
    /// A closing bracket or brace, or `end`.
    Close,
    /// An operator that binds more tightly than `..`, also `.` and `:`.
    Operator,
    Concat,
    /// Anything else. It is part of no operand.
    Separator,
}

/// How the operand ends so far.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Tail {
    /// A value has to follow.
    #[default]
    Open,
    /// Arguments or an index may follow.
    Callable,
    Literal,
}

/// The expression that is being read at one level of nesting.
#[derive(Default)]
struct Operand {
    start: Option<usize>,
    tail: Tail,
    follows_concat: bool,
    /// It has more than a literal string.
    may_be_number: bool,
}

impl Operand {
    fn ends_before(&self, lexeme: Lexeme) -> bool {
        match lexeme {
            Lexeme::Blank | Lexeme::Operator => false,
            Lexeme::Name | Lexeme::Constant | Lexeme::Function => self.tail != Tail::Open,
            Lexeme::String | Lexeme::Bracket | Lexeme::Brace => self.tail == Tail::Literal,
            Lexeme::Block | Lexeme::Close | Lexeme::Concat | Lexeme::Separator => true,
        }
    }

    fn add(&mut self, lexeme: Lexeme, at: usize) {
        self.tail = match lexeme {
            Lexeme::Operator => Tail::Open,
            Lexeme::Name | Lexeme::Bracket => Tail::Callable,
            Lexeme::String | Lexeme::Brace if self.tail == Tail::Callable => Tail::Callable,
            Lexeme::String | Lexeme::Brace | Lexeme::Constant | Lexeme::Function => Tail::Literal,
            Lexeme::Blank | Lexeme::Block | Lexeme::Close | Lexeme::Concat | Lexeme::Separator => {
                return;
            }
        };
        self.start.get_or_insert(at);
        self.may_be_number |= lexeme != Lexeme::String;
    }
}

/// Passes the new source to `push`, in pieces. An error of `push` ends the work.
pub(super) fn convert_operands(
    source: &[u8],
    mut push: impl FnMut(&[u8]) -> Result<()>,
) -> Result<()> {
    let call = format!(" {CONVERTER}(");
    let mut insertions = vec![];
    let mut outer = vec![];
    let mut operand = Operand::default();
    let mut at = 0;
    let mut end = 0;
    while at <= source.len() {
        // This lets the caller check its time limit.
        push(b"")?;
        let (lexeme, length) = next_lexeme(&source[at..]);
        if operand.ends_before(lexeme) {
            let ended = std::mem::take(&mut operand);
            operand.follows_concat = lexeme == Lexeme::Concat;
            if let Some(start) = ended.start.filter(|_| ended.may_be_number)
                && (ended.follows_concat || operand.follows_concat)
            {
                // A bracket begins the next statement here, and must not call the result.
                let close = if lexeme == Lexeme::Bracket { ");" } else { ")" };
                insertions.extend([(start, call.as_str()), (end, close)]);
            }
        }
        operand.add(lexeme, at);
        match lexeme {
            Lexeme::Bracket | Lexeme::Brace | Lexeme::Function | Lexeme::Block => {
                outer.push(std::mem::take(&mut operand));
            }
            Lexeme::Close => operand = outer.pop().unwrap_or_default(),
            _ => {}
        }
        at += length;
        if lexeme != Lexeme::Blank {
            end = at;
        }
    }
    insertions.sort_by_key(|(at, _)| *at);
    let mut copied = 0;
    for (at, text) in insertions {
        push(&source[copied..at])?;
        push(text.as_bytes())?;
        copied = at;
    }
    push(&source[copied..])
}

/// The first lexeme and its length. The end of the source is a separator.
fn next_lexeme(text: &[u8]) -> (Lexeme, usize) {
    match text {
        [b' ' | b'\t'..=b'\r', ..] => (Lexeme::Blank, 1),
        [b'-', b'-', rest @ ..] => {
            let line = || skip(rest, 0, |byte| !matches!(byte, b'\n' | b'\r'));
            (Lexeme::Blank, 2 + long_string(rest).unwrap_or_else(line))
        }
        [b'.', b'.', b'.', ..] => (Lexeme::Constant, 3),
        [b'.', b'.', ..] => (Lexeme::Concat, 2),
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
            let mut at = skip(text, 0, |byte| byte.is_ascii_digit() || byte == b'.');
            if matches!(text[at..], [b'e' | b'E', b'+' | b'-', ..]) {
                at += 2;
            }
            (Lexeme::Constant, skip(text, at, is_of_word))
        }
        [quote @ (b'"' | b'\''), ..] => {
            let mut at = 1;
            while let Some(byte) = text.get(at).filter(|byte| *byte != quote) {
                at += if *byte == b'\\' { 2 } else { 1 };
            }
            (Lexeme::String, at + 1)
        }
        [b'(' | b'[', ..] => {
            long_string(text).map_or((Lexeme::Bracket, 1), |length| (Lexeme::String, length))
        }
        [b'{', ..] => (Lexeme::Brace, 1),
        [b')' | b']' | b'}', ..] => (Lexeme::Close, 1),
        [byte, ..] if b"+-*/%^#.:".contains(byte) => (Lexeme::Operator, 1),
        [byte, ..] if is_of_word(*byte) => {
            let length = skip(text, 0, is_of_word);
            (lexeme_of_word(&text[..length]), length)
        }
        _ => (Lexeme::Separator, 1),
    }
}

fn lexeme_of_word(word: &[u8]) -> Lexeme {
    match word {
        b"nil" | b"true" | b"false" => Lexeme::Constant,
        b"function" => Lexeme::Function,
        b"do" | b"if" => Lexeme::Block,
        b"end" => Lexeme::Close,
        b"not" => Lexeme::Operator,
        b"and" | b"break" | b"else" | b"elseif" | b"for" | b"in" | b"local" | b"or" | b"repeat"
        | b"return" | b"then" | b"until" | b"while" => Lexeme::Separator,
        _ => Lexeme::Name,
    }
}

fn is_of_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

/// The first position from `from` on whose byte does not match.
fn skip(text: &[u8], from: usize, matches: impl Fn(u8) -> bool) -> usize {
    from + text[from..]
        .iter()
        .take_while(|byte| matches(**byte))
        .count()
}

/// The length of a string such as `[==[text]==]`, if one begins here.
fn long_string(text: &[u8]) -> Option<usize> {
    let rest = text.strip_prefix(b"[")?;
    let (level, rest) = rest.split_at(skip(rest, 0, |byte| byte == b'='));
    let content = rest.strip_prefix(b"[")?;
    let close = [b"]", level, b"]"].concat();
    Some(memmem::find(content, &close)? + 2 * close.len())
}
