//! The calls of tasks that wait for each other, with leases, plain locks and the map.

use std::hint::black_box;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tenure::locks::Access::{Read, Write};
use tenure::{LockManager, LockMap, Locks};
use tokio::runtime;
use tokio::task::{JoinSet, yield_now};

use super::{Done, ME, Operation, SEED, TTL, manager, measured};

/// By their names in `benches/instructions.txt`.
pub(super) const OPERATIONS: &[(&str, Operation)] = &[
    ("hand_over", one_key::<LockManager>),
    ("hand_over_first", first_waiter::<LockManager>),
    ("hand_over_4", four_keys::<LockManager>),
    ("hand_over_1_of_4", one_of_four_keys::<LockManager>),
    ("tasks_8", tasks::<LockManager, 8>),
    ("tasks_64", tasks::<LockManager, 64>),
    ("free_4", four_free_keys::<LockManager>),
    ("owned", owned::<LockManager>),
    ("plain_hand_over", one_key::<Locks<u64>>),
    ("plain_hand_over_first", first_waiter::<Locks<u64>>),
    ("plain_hand_over_4", four_keys::<Locks<u64>>),
    ("plain_hand_over_1_of_4", one_of_four_keys::<Locks<u64>>),
    ("plain_tasks_8", tasks::<Locks<u64>, 8>),
    ("plain_tasks_64", tasks::<Locks<u64>, 64>),
    ("plain_readers_8", plain_readers),
    ("plain_free_4", four_free_keys::<Locks<u64>>),
    ("plain_owned", owned::<Locks<u64>>),
    ("plain_write", plain_write),
    ("plain_read", plain_read),
    ("plain_text_40", plain_text),
    ("plain_try_write", plain_try_write),
    ("plain_blocking_write", plain_blocking_write),
    ("plain_downgrade", plain_downgrade),
    ("plain_read_all_4", plain_read_all),
    ("plain_lock_all_4", plain_lock_all),
    ("map_write", map_write),
    ("map_insert_remove", map_insert_remove),
    ("map_get_or_load", map_get_or_load),
    ("map_write_all_4", map_write_all),
    ("map_hand_over", map_hand_over),
    ("tokio_time", tokio_time),
];

/// The calls that both kinds of tables have. Dropping a result releases its locks.
trait Table: Clone + Send + Sync + 'static {
    fn build() -> Self;
    fn one(&self, key: u64) -> impl Future<Output: Answer> + Send;
    fn owned(&self, key: u64) -> impl Future<Output: Answer> + Send;
    fn four(&self, keys: [u64; 4]) -> impl Future<Output: Answer> + Send;
}

trait Answer: Send {
    fn is_granted(&self) -> bool {
        true
    }
}

impl<T: Send> Answer for Result<T, tenure::AcquireError> {
    fn is_granted(&self) -> bool {
        self.is_ok()
    }
}

impl Table for LockManager {
    fn build() -> Self {
        manager().expect("the options are valid")
    }

    #[inline(always)]
    fn one(&self, key: u64) -> impl Future<Output: Answer> + Send {
        self.acquire(key, ME, black_box(TTL))
    }

    #[inline(always)]
    fn owned(&self, key: u64) -> impl Future<Output: Answer> + Send {
        self.acquire(key, ME, black_box(TTL)).into_owned()
    }

    #[inline(always)]
    fn four(&self, keys: [u64; 4]) -> impl Future<Output: Answer> + Send {
        self.acquire_all(keys, keys[0], black_box(TTL))
    }
}

/// From a holder to a task that waits: the wait, the release and the grant. `ask` gets the number
/// of the turn.
#[inline(always)]
fn hand_overs<F: Future<Output: Answer>>(times: u64, ask: impl Fn(u64) -> F) -> Done {
    let mut context = Context::from_waker(Waker::noop());
    let mut held = granted(pin!(ask(0)).poll(&mut context))?;
    for turn in 1..=times {
        let mut next = pin!(ask(turn));
        if next.as_mut().poll(&mut context).is_ready() {
            return Err("it did not wait".into());
        }
        drop(held);
        held = granted(next.as_mut().poll(&mut context))?;
    }
    Ok(())
}

#[inline(always)]
fn granted<A: Answer>(polled: Poll<A>) -> Result<A, &'static str> {
    match polled {
        Poll::Ready(answer) if answer.is_granted() => Ok(answer),
        _ => Err("it was not granted"),
    }
}

fn one_key<T: Table>(times: u64) -> Done {
    let table = &T::build();
    measured(move || hand_overs(times, |_| table.one(black_box(1))))
}

/// Two whole calls, of which the second waits. So the key's queue is made and dropped each time.
fn first_waiter<T: Table>(times: u64) -> Done {
    let table = &T::build();
    measured(move || (0..times).try_for_each(|key| hand_overs(1, |_| table.one(key))))
}

/// The holder and the waiter want the same keys.
fn four_keys<T: Table>(times: u64) -> Done {
    let table = &T::build();
    let keys = |turn: u64| [0, 1, 2, 3].map(|at| (turn + at) % 4);
    measured(move || hand_overs(times, |turn| table.four(keys(turn))))
}

/// They have one key in common, and the waiter holds two others meanwhile.
fn one_of_four_keys<T: Table>(times: u64) -> Done {
    let table = &T::build();
    let keys = |turn: u64| [turn % 2, 10 + turn % 2, 20, 30 + turn % 2];
    measured(move || hand_overs(times, |turn| table.four(keys(turn))))
}

/// A call of one of so many tasks on one key. Each yields while it holds the key, and the count
/// includes Tokio's scheduler.
fn tasks<T: Table, const TASKS: u64>(times: u64) -> Done {
    let table = T::build();
    in_task(async move {
        let mut tasks = JoinSet::new();
        for _ in 0..TASKS {
            let table = table.clone();
            tasks.spawn(async move {
                for _ in 0..times / TASKS {
                    let held = table.one(black_box(1)).await;
                    assert!(held.is_granted());
                    yield_now().await;
                }
            });
        }
        tasks.join_all().await;
    })
}

/// Different keys, which are not in order.
#[inline(always)]
fn free_keys(turn: u64) -> [u64; 4] {
    [3, 1, 4, 2].map(|factor| (turn + 1) * factor)
}

fn four_free_keys<T: Table>(times: u64) -> Done {
    let table = T::build();
    in_task(async move {
        for turn in 0..times {
            assert!(black_box(&table.four(free_keys(turn)).await).is_granted());
        }
    })
}

fn owned<T: Table>(times: u64) -> Done {
    let table = T::build();
    in_task(async move {
        for key in 0..times {
            assert!(black_box(&table.owned(key).await).is_granted());
        }
    })
}

fn in_task(task: impl Future<Output = ()> + Send + 'static) -> Done {
    let runtime = runtime::Builder::new_current_thread().build()?;
    Ok(measured(|| runtime.block_on(runtime.spawn(task)))?)
}

impl Answer for tenure::locks::Guard<'_> {}
impl Answer for tenure::locks::MultiGuard<'_, u64> {}

impl Table for Locks<u64> {
    fn build() -> Self {
        Self::with_seed(SEED)
    }

    #[inline(always)]
    fn one(&self, key: u64) -> impl Future<Output: Answer> + Send {
        self.write(&key)
    }

    #[inline(always)]
    fn owned(&self, key: u64) -> impl Future<Output: Answer> + Send {
        self.write_owned(&key)
    }

    #[inline(always)]
    fn four(&self, keys: [u64; 4]) -> impl Future<Output: Answer> + Send {
        self.write_all(&keys)
    }
}

/// Like eight [`tasks`], with one write in ten calls.
fn plain_readers(times: u64) -> Done {
    let locks = Locks::<u64>::build();
    in_task(async move {
        let run = |task: u64| {
            let locks = locks.clone();
            async move {
                for turn in 0..times / 8 {
                    let writes = (turn + 3 * task).is_multiple_of(10);
                    let _held = if writes {
                        locks.write(&1)
                    } else {
                        locks.read(&1)
                    }
                    .await;
                    yield_now().await;
                }
            }
        };
        (0..8).map(run).collect::<JoinSet<_>>().join_all().await;
    })
}

fn plain_write(times: u64) -> Done {
    let locks = Locks::<u64>::build();
    in_task(async move {
        for key in 0..times {
            black_box(&locks.write(&key).await);
        }
    })
}

fn plain_read(times: u64) -> Done {
    let locks = Locks::<u64>::build();
    in_task(async move {
        for key in 0..times {
            black_box(&locks.read(&key).await);
        }
    })
}

fn plain_text(times: u64) -> Done {
    let locks = Locks::<String>::with_seed(SEED);
    let key = "k".repeat(40);
    in_task(async move {
        for _ in 0..times {
            black_box(&locks.write(black_box(key.as_str())).await);
        }
    })
}

fn plain_try_write(times: u64) -> Done {
    let locks = &Locks::<u64>::build();
    let were_free = measured(move || (0..times).all(|key| locks.try_write(&key).is_some()));
    Ok(were_free.then_some(()).ok_or("a key was locked")?)
}

fn plain_blocking_write(times: u64) -> Done {
    let locks = &Locks::<u64>::build();
    measured(move || (0..times).for_each(|key| drop(locks.blocking_write(&key))));
    Ok(locks.is_empty().then_some(()).ok_or("a lock is left")?)
}

fn plain_downgrade(times: u64) -> Done {
    let locks = Locks::<u64>::build();
    in_task(async move {
        for key in 0..times {
            black_box(&locks.write(&key).await.downgrade());
        }
    })
}

fn plain_read_all(times: u64) -> Done {
    let locks = Locks::<u64>::build();
    in_task(async move {
        for turn in 0..times {
            black_box(&locks.read_all(&free_keys(turn)).await);
        }
    })
}

fn plain_lock_all(times: u64) -> Done {
    let locks = Locks::<u64>::build();
    in_task(async move {
        for turn in 0..times {
            let keys = free_keys(turn);
            let accesses = keys.iter().zip([Read, Write, Read, Write]);
            black_box(&locks.lock_all(accesses).await);
        }
    })
}

/// The keys below this have a value in a [`filled_map`].
const VALUES: u64 = 64;

fn filled_map() -> LockMap<u64, u64> {
    let map = LockMap::with_seed(SEED);
    for key in 0..VALUES {
        *map.blocking_write(&key) = Some(0);
    }
    map
}

fn map_write(times: u64) -> Done {
    let map = filled_map();
    in_task(async move {
        for turn in 0..times {
            *map.write(&(turn % VALUES)).await.get_or_insert(0) += 1;
        }
    })
}

/// Two calls.
fn map_insert_remove(times: u64) -> Done {
    let map = filled_map();
    in_task(async move {
        for key in VALUES..VALUES + times {
            *map.write(&key).await = Some(key);
            assert_eq!(map.write(&key).await.take(), Some(key));
        }
    })
}

/// The key has its value.
fn map_get_or_load(times: u64) -> Done {
    let map = filled_map();
    in_task(async move {
        for turn in 0..times {
            assert_eq!(*map.get_or_load(&(turn % VALUES), async || 1).await, 0);
        }
    })
}

fn map_write_all(times: u64) -> Done {
    let map = filled_map();
    in_task(async move {
        for turn in 0..times {
            let keys = free_keys(turn % (VALUES / 4 - 1));
            for slot in map.write_all(&keys).await.slots() {
                *slot.get_or_insert(0) += 1;
            }
        }
    })
}

impl Answer for tenure::locks::map::WriteGuard<'_, u64, u64> {}

fn map_hand_over(times: u64) -> Done {
    let map = &filled_map();
    measured(move || hand_overs(times, |_| map.write(black_box(&1))))
}

/// A free key of a manager on Tokio's clock. With a long tick, the machine's speed does not count.
fn tokio_time(times: u64) -> Done {
    let runtime = runtime::Builder::new_current_thread()
        .enable_time()
        .build()?;
    let _entered = runtime.enter();
    let builder = LockManager::builder()
        .hash_seed(SEED)
        .tick(Duration::from_secs(1));
    let locks = builder.tokio_time().build()?;
    let calls = async {
        for key in 0..times {
            assert!(black_box(&locks.one(key).await).is_granted());
        }
    };
    measured(|| runtime.block_on(calls));
    Ok(())
}
