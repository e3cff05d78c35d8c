//! The rows of `whole path` in the benchmark `node`. Each is an operation `path_NAME`, and counts
//! the work of the client and all servers.

use tenure_harness::whole_path::{Batches, Service, Shape, TASKS};

use crate::{Done, Entry, measured};

pub(crate) fn entries() -> impl Iterator<Item = Entry> {
    Shape::ALL.into_iter().map(|(name, shape)| Entry {
        name: format!("path_{name}"),
        repetitions: 3 * TASKS as u64,
        // A client warms up by itself.
        baseline: 0,
        run: Box::new(move |times| transactions(shape, times)),
    })
}

fn transactions(shape: Shape, times: u64) -> Done {
    let service = Service::new(shape);
    let mut client = service.client(0);
    // The closure only borrows the client, so that its drop does not count.
    measured(|| {
        for _ in 0..times.div_ceil(TASKS as u64) {
            client.run_batch();
        }
    });
    Ok(service.is_empty().then_some(()).ok_or("a lock is left")?)
}
