//! `TENURE.LOCK`: a lock with its token, for clients that can wait.

use std::sync::Arc;
use std::time::Duration;

use tenure::{Mode, OwnerId};

use super::arguments::{lenient_integer, lock_ttl, upper};
use super::{Client, Done, NO_INTEGER, Next, SYNTAX, Server, Wanted};
use crate::serve::resp::Replies;
use crate::serve::store::Refused;

impl Server {
    /// `TENURE.LOCK name value PX ms [WAIT ms] [SHARED | PERMITS n]`: the token, or nil.
    pub(super) fn lock(
        self: &Arc<Self>,
        client: &Client,
        rest: &[&[u8]],
        replies: &mut Replies,
    ) -> Done {
        let (name, value) = (rest[0], rest[1]);
        let (mut ttl, mut patience, mut mode) = (None, None, Mode::Exclusive);
        let mut words = rest[2..].iter();
        while let Some(word) = words.next() {
            let mut number = || words.next().copied().ok_or(SYNTAX);
            match &*upper(word) {
                b"PX" => ttl = Some(lock_ttl(number()?)?),
                b"WAIT" => {
                    let millis =
                        u64::try_from(lenient_integer(number()?)?).map_err(|_| NO_INTEGER)?;
                    patience = Some(Duration::from_millis(millis));
                }
                b"SHARED" if !matches!(mode, Mode::Permit { .. }) => mode = Mode::Shared,
                b"PERMITS" if mode != Mode::Shared => {
                    let of = u32::try_from(lenient_integer(number()?)?).map_err(|_| NO_INTEGER)?;
                    mode = Mode::Permit { of };
                }
                _ => return Err(SYNTAX.into()),
            }
        }
        let ttl = ttl.ok_or(SYNTAX)?;
        let mut view = self.view(client, &rest[..1]);
        // An answer may have been lost.
        let mut held = view.holders(name)?.iter();
        let mine = held.find(|held| held.value() == value);
        if let Some((token, has)) = mine.map(|held| (held.token(), held.mode())) {
            if has != mode && has != Mode::Exclusive {
                return Err("ERR the client shares this lock: release it first".into());
            }
            if view.set_ttl(name, value, Some(ttl))? {
                replies.number(token.get().cast_signed());
                return Ok(Next::Go);
            }
        }
        if !self.store.is_quiet() {
            let owner = OwnerId(client.id);
            match view.grant(name, value, owner, Some(ttl), mode) {
                Ok(token) => {
                    self.reply_granted(token, replies);
                    return Ok(Next::Go);
                }
                Err(Refused::Held) => {}
                Err(refused) => return Err(refused.into()),
            }
        }
        if patience.is_none() {
            replies.nil();
            return Ok(Next::Go);
        }
        let (name, value) = (name.to_vec(), value.to_vec());
        Ok(Next::Wait(
            Arc::clone(self),
            Wanted {
                name,
                value,
                ttl,
                mode,
                patience,
            },
        ))
    }
}
