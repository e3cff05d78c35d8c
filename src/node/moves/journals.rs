//! Changes of shards that have a journal (`node/journal`).

use std::sync::Arc;

use crate::node::export_content::Exported;
use crate::node::handler::NodeHandler;
use crate::node::journal::{JournalCore, JournalHandler};
use crate::routing::{RoutedShard, ShardError, ShardState, Span};
use crate::types::Epoch;

impl<'e> NodeHandler<'e> {
    pub(crate) fn journals(self) -> JournalHandler<'e> {
        JournalHandler::new(self.engine, self)
    }

    /// Opens a closed span with the locks that the journal has there.
    pub(crate) fn lead(
        self,
        log: &Arc<JournalCore>,
        span: &Span,
        epoch: Epoch,
    ) -> Result<(), ShardError> {
        self.routes.routing.check(span)?;
        self.change(|_| {
            self.check_opening(span, epoch)?;
            self.journals().take_over(log, span, epoch)
        })
    }

    /// Opens a closed span with the export that a takeover has made of the journal's images.
    pub(crate) fn open_for(
        self,
        log: &Arc<JournalCore>,
        export: &Exported,
    ) -> Result<(), ShardError> {
        if export.is_empty() {
            self.open_empty(&export.span, export.epochs.next, Some(log));
            return Ok(());
        }
        self.check_content(export)?;
        self.put_export(export, Some(log))
    }

    /// Freezes a shard that the journal leads, unless it is frozen, and marks it as exported.
    pub(crate) fn hand_over(self, log: &Arc<JournalCore>, span: &Span) -> Result<(), ShardError> {
        self.routes.routing.check(span)?;
        let map = self.routes.map();
        let record = map.get(span, &[ShardState::Open, ShardState::Frozen])?;
        let gate = record.gate;
        let is_own = is_of(record, log);
        drop(map);
        if !is_own {
            return Err(ShardError::OtherJournal { span: span.clone() });
        }
        self.check_epoch(gate.epoch() + 1, gate.epoch())?;
        if gate.is_open() {
            self.freeze(std::slice::from_ref(span))?;
        }
        // Each key and each record that it reads is noted.
        self.read_frozen(span, gate.epoch() + 1).map(drop)
    }

    /// Closes the shards of the journal in these spans, as far as it no longer leads them.
    pub(crate) fn close_led(
        self,
        log: &Arc<JournalCore>,
        spans: &[Span],
    ) -> Result<(), ShardError> {
        if spans.is_empty() {
            return Ok(());
        }
        self.change(|all| {
            let map = self.routes.map();
            let mut own = vec![];
            for span in spans {
                for record in map.overlapping(span) {
                    if is_of(record, log) {
                        own.push(record.span.clone());
                    }
                }
            }
            drop(map);
            own.retain(|span| !log.leads(span));
            self.close_within(all, &own)
        })
    }

    /// The journal of these shards, which are open or frozen. Fails unless all have the same one,
    /// or none.
    pub(super) fn common_journal(
        self,
        spans: &[&Span],
    ) -> Result<Option<Arc<JournalCore>>, ShardError> {
        let map = self.routes.map();
        let mut common = None;
        for (index, &span) in spans.iter().enumerate() {
            let journal = map.find(span.start()).and_then(JournalCore::of);
            if index == 0 {
                common = journal;
            } else if journal.as_ref().map(Arc::as_ptr) != common.as_ref().map(Arc::as_ptr) {
                return Err(ShardError::OtherJournal { span: span.clone() });
            }
        }
        Ok(common)
    }
}

fn is_of(record: &RoutedShard, log: &Arc<JournalCore>) -> bool {
    JournalCore::of(record).is_some_and(|own| Arc::ptr_eq(&own, log))
}
