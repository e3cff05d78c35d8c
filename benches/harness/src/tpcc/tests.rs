use std::time::Duration;

use super::{Entrant, Script, terminals};
use crate::attempt::Attempt;
use crate::contender::Contender;

/// It takes no locks, and may also skip the work.
struct Lockless {
    works: bool,
}

impl Contender for Lockless {
    type Lease<'table> = ();
    type Refusal = ();

    fn acquire(&self, _: u32, _: &[u8], _: u64, _: Duration) -> Result<(), ()> {
        Ok(())
    }

    fn release(&self, (): ()) -> bool {
        true
    }

    async fn attempt(&self, _: u64, attempt: &mut Attempt<'_>) -> Option<bool> {
        for step in attempt.steps().iter().filter(|_| self.works) {
            attempt.work(step).await;
        }
        attempt.commit();
        Some(true)
    }
}

#[test]
fn a_table_that_takes_no_locks_or_skips_the_work_is_found_out() {
    let (script, runtime) = (Script::new(4, 4), terminals::runtime());
    for (works, fault) in [(true, "a row has changed"), (false, "has to await `work`")] {
        let entrant = Entrant::new("lockless", Lockless { works });
        let found = (entrant.run)(&script, &runtime, Duration::from_millis(200)).expect_err(fault);
        assert!(found.contains(fault), "{fault}: {found}");
    }
}
