//! Answers in a form that two managers can share: a token is the number of its first appearance,
//! and a time is the number of ticks that are left.

use std::fmt::{Debug, Write};
use std::time::Duration;

use tenure::{FencingToken, Holder, Key, Mode};

use crate::program::TICK;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) call: &'static str,
    /// The index of the key that it is about, if it has one.
    pub(crate) key: Option<usize>,
    pub(crate) text: String,
    pub(crate) times: Vec<u64>,
    /// The one that a guard has reported.
    pub(crate) mode: Option<Mode>,
}

/// The tokens that a run has seen, each with the index of its key.
#[derive(Default)]
pub(crate) struct Tokens(pub(crate) Vec<(usize, FencingToken)>);

/// Writes one answer.
pub(crate) struct Writer<'t> {
    pub(crate) tokens: &'t mut Tokens,
    pub(crate) answer: Answer,
}

impl Tokens {
    fn number(&mut self, key: usize, token: FencingToken) -> usize {
        let known = self.0.iter().position(|&own| own == (key, token));
        known.unwrap_or_else(|| {
            self.0.push((key, token));
            self.0.len() - 1
        })
    }

    /// Panics unless the token is known, or above all earlier ones of its key (I2).
    pub(crate) fn check_grant(&self, key: usize, token: FencingToken) {
        let highest = self
            .0
            .iter()
            .filter(|own| own.0 == key)
            .map(|own| own.1)
            .max();
        assert!(
            self.0.contains(&(key, token)) || Some(token) > highest,
            "a token has fallen"
        );
    }
}

impl Writer<'_> {
    pub(crate) fn text(&mut self, text: impl Debug) -> &mut Self {
        write!(self.answer.text, "{text:?} ").unwrap();
        self
    }

    pub(crate) fn mode(&mut self, mode: Mode) -> &mut Self {
        self.answer.mode = Some(mode);
        self
    }

    pub(crate) fn token(&mut self, key: usize, token: FencingToken) -> &mut Self {
        let number = self.tokens.number(key, token);
        self.text(number)
    }

    pub(crate) fn time(&mut self, left: Duration) -> &mut Self {
        let ticks = left.as_millis().div_ceil(TICK.into());
        self.answer.times.push(ticks as u64);
        self
    }

    pub(crate) fn holder(&mut self, key: (usize, Key), holder: &Holder) -> &mut Self {
        assert_eq!(holder.key, key.1);
        self.text((holder.owner, holder.mode, holder.permits, &holder.value))
            .token(key.0, holder.token)
            .time(holder.remaining)
    }

    /// The name of an error, without its fields.
    pub(crate) fn error(&mut self, error: &impl Debug) -> &mut Self {
        let text = format!("{error:?}");
        self.answer.text += text.split([' ', '(']).next().unwrap();
        self.answer.text.push(' ');
        self
    }

    /// `Ok` or the name of the error, and then what `write` makes of a value.
    pub(crate) fn result<T, E: Debug>(
        &mut self,
        result: &Result<T, E>,
        write: impl FnOnce(&mut Self, &T),
    ) {
        match result {
            Ok(value) => write(self.error(&Ok::<(), ()>(())), value),
            Err(error) => _ = self.error(error),
        }
    }
}
