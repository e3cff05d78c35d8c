//! The calls that 0.3.0 has added. The recorder of 0.2.0 is built without this file.

use tenure::node::Span;
use tenure::{Confirmation, Session, SessionError, TransactionPart};

use super::program::Spans;
use super::world::World;

pub(super) struct Within;

impl Spans for Within {
    fn part<'n>(&self, part: TransactionPart<'n>, span: &'n Span) -> TransactionPart<'n> {
        part.within(span)
    }

    fn session<'n>(&self, session: Session<'n>, span: &Span) -> Session<'n> {
        session.within(span)
    }

    fn durable(&self, call: Confirmation) -> Confirmation {
        call.durable()
    }

    fn close_durably(
        &self,
        world: &World,
        session: Session<'_>,
        span: &Span,
    ) -> Option<Result<(), SessionError>> {
        world.drive(session.close_durably(span), true)
    }
}
