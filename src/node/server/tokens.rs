//! The verdicts on the calls by token of release 0.3.0. Each is carried out like that of a guard on
//! another node, which leaves a receipt for its retries.

use super::serve::{Serving, done, lapsed};
use crate::engine::seam::{Member, Op};
use crate::error::AcquireError;
use crate::node::holder_records::Shard;
use crate::node::wire::forwarded::{self, Call};
use crate::node::wire::{Borders, Done, Found, Item, TokenOp, Verdict};
use crate::queue::Steps;
use crate::table::BY_TOKEN;
use crate::types::Token;

impl Serving<'_> {
    pub(super) fn by_token(&self, item: &Item, op: TokenOp, shard: &Shard) -> Verdict {
        let engine = self.engine;
        let key = item.target.key;
        let token = engine
            .leases()
            .counted_token(key, item.token)
            .unwrap_or(item.token);
        let seen = engine
            .leases()
            .find(&engine.name(key, token), engine.time.now());
        let op = match op {
            TokenOp::Validate => Op::Check,
            TokenOp::Renew => Op::Renew(item.ttl),
            TokenOp::Release(named) => match (named, self.logged_epoch(shard)) {
                (None, Some(epoch)) => return done(Ok(Found::Epoch(epoch))),
                // An earlier leader may have carried it out.
                (Some(_), epoch) if named != epoch => return done(Err(AcquireError::Unanswered)),
                _ => Op::Release { unclean: false },
            },
        };
        let call = Call {
            origin: self.request.id.origin,
            number: item.id.number(),
            lock: (key, token.max(Token(1))),
            position: item.target.place.start().to_vec(),
            op,
            member: Member::Guard(BY_TOKEN),
            steps: Steps::new(),
        };
        match engine.outbox().receive(&call) {
            forwarded::Verdict::Later => Verdict::Later,
            forwarded::Verdict::Done { left: Err(_), .. } => lapsed(item),
            forwarded::Verdict::Done { left: Ok(left), .. } => Verdict::Done(Done {
                result: Ok(seen.map_or(Found::Nothing, |seen| {
                    Found::Lease(seen.contents.owner, seen.mode)
                })),
                lasts: left,
                is_durable: false,
                is_provisional: false,
                borders: Borders::default(),
            }),
        }
    }
}
