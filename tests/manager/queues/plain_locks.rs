//! `Locks`: keyed locks without a TTL.

use std::borrow::{Borrow, Cow};
use std::collections::HashSet;
use std::hash::{Hash, Hasher};
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::atomic::{AtomicI64, AtomicU64};

use tenure::locks::{Access, Guard, Lock, LockAll, MultiGuard};
use tenure::{HashSeed, Locks};
use tenure_test_support::task::{Wakes, on_wake, waiting};
use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::*;

enum TokioGuard<'l> {
    Read(#[expect(dead_code, reason = "it is only held")] RwLockReadGuard<'l, ()>),
    Write(RwLockWriteGuard<'l, ()>),
}

type TokioLock<'l> = Pin<Box<dyn Future<Output = TokioGuard<'l>> + 'l>>;

/// The same calls on both. They agree on each answer, and on which tasks are woken.
#[test]
fn a_key_behaves_like_tokios_rwlock() {
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let ours = Locks::<usize>::with_seed(HashSeed::new(seed.into()));
        let theirs = [RwLock::new(()), RwLock::new(())];
        let mut waiters: Vec<(Task<Lock<'_>>, Task<TokioLock<'_>>)> = vec![];
        let mut guards: Vec<(Guard<'_>, TokioGuard<'_>)> = vec![];
        let percent = [2, 20, 50, 95][seed as usize % 4];
        let mut crowd = None;
        for step in 0..600 {
            // Other keys come and go, in the same stripes.
            if step % 50 == 0 {
                let others: Vec<_> = (2..random.usize(2..300)).collect();
                drop(crowd.take());
                crowd = random.bool().then(|| ours.write_all(&others).wait());
            }
            let key = random.usize(..2);
            let lock = &theirs[key];
            let writes = random.u32(..100) < percent;
            let mut answers = (None, None);
            match random.u32(..20) {
                0..4 if writes => waiters.push((
                    Task::new(ours.write(&key)),
                    Task::new(Box::pin(async { TokioGuard::Write(lock.write().await) })),
                )),
                0..4 => waiters.push((
                    Task::new(ours.read_owned(&key)),
                    Task::new(Box::pin(async { TokioGuard::Read(lock.read().await) })),
                )),
                4..6 if writes => {
                    answers = (
                        ours.try_write(&key),
                        lock.try_write().ok().map(TokioGuard::Write),
                    );
                }
                4..6 => {
                    answers = (
                        ours.try_read(&key),
                        lock.try_read().ok().map(TokioGuard::Read),
                    );
                }
                6..15 if !waiters.is_empty() => {
                    let at = random.usize(..waiters.len());
                    answers = (waiters[at].0.poll(), waiters[at].1.poll());
                    if answers.0.is_some() {
                        waiters.remove(at);
                    }
                }
                15 if !waiters.is_empty() => drop(waiters.remove(random.usize(..waiters.len()))),
                16..19 if !guards.is_empty() => drop(guards.remove(random.usize(..guards.len()))),
                19 => {
                    if let Some((own, TokioGuard::Write(other))) = guards.pop() {
                        guards.push((own.downgrade(), TokioGuard::Read(other.downgrade())));
                    }
                }
                _ => {}
            }
            assert_eq!(
                answers.0.is_some(),
                answers.1.is_some(),
                "seed {seed}, step {step}"
            );
            guards.extend(answers.0.zip(answers.1));
            for (own, other) in &waiters {
                assert_eq!(own.wakes(), other.wakes(), "seed {seed}, step {step}");
            }
        }
        drop((waiters, guards, crowd));
        assert!(ours.is_empty() && ours.write_all(&[0, 1]).try_now().is_some());
    }
}

/// I1 and I2, with timeouts, several keys in any order, and a table that grows and shrinks.
#[test]
fn threads_exclude_each_other_and_tokens_rise() {
    const KEYS: usize = 5;
    const WRITER: i64 = 1_000;
    let locks = Locks::<usize>::new();
    let inside = [const { AtomicI64::new(0) }; KEYS];
    let written = [const { AtomicU64::new(0) }; KEYS];
    let work = |key: usize, access, token: FencingToken| {
        let weight = if access == Access::Write { WRITER } else { 1 };
        assert!(inside[key].fetch_add(weight, Ordering::SeqCst) + weight <= WRITER);
        assert!(written[key].load(Ordering::SeqCst) < token.get());
        if access == Access::Write {
            written[key].store(token.get(), Ordering::SeqCst);
        }
        thread::yield_now();
        inside[key].fetch_sub(weight, Ordering::SeqCst);
    };
    let run = |seed| {
        let mut random = fastrand::Rng::with_seed(seed);
        for round in 0..1_500 {
            let (key, other) = (random.usize(..KEYS), random.usize(..KEYS));
            match random.u32(..5) {
                0 => work(key, Access::Write, locks.blocking_write(&key).token()),
                1 => work(key, Access::Read, locks.blocking_read(&key).token()),
                2 => work(
                    key,
                    Access::Read,
                    locks.blocking_write(&key).downgrade().token(),
                ),
                3 => {
                    if let Some(guard) = locks.write(&key).wait_timeout(Duration::from_micros(20)) {
                        work(key, Access::Write, guard.token());
                    }
                }
                _ => {
                    let both = locks
                        .lock_all([(&other, Access::Read), (&key, Access::Write)])
                        .wait();
                    work(key, Access::Write, both.token(&key).expect("one of them"));
                }
            }
            if round % 500 == 0 {
                drop(locks.write_all(&(0..2_000).collect::<Vec<_>>()).wait());
            }
        }
    };
    thread::scope(|scope| (0..4).for_each(|seed| _ = scope.spawn(move || run(seed))));
    assert!(locks.is_empty());
}

#[test]
fn borrowed_forms_name_the_same_lock() {
    let locks = Locks::<String>::new();
    for length in 0..300 {
        let key = "k".repeat(length);
        let _held = locks.blocking_write(&key);
        assert!(locks.try_read(key.as_str()).is_none(), "{length} bytes");
    }
    let paths = Locks::<PathBuf>::new();
    let _held = paths.blocking_write(&PathBuf::from("a//b/"));
    assert!(paths.try_write(Path::new("a/b")).is_none());
}

/// Bytes that are stored, and hashed, in chunks of that length.
struct Rope<'b>(&'b [u8], usize);

impl Hash for Rope<'_> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        for chunk in self.0.chunks(self.1) {
            match chunk.try_into() {
                Ok(word) => hasher.write_u32(u32::from_ne_bytes(word)),
                Err(_) => hasher.write(chunk),
            }
            hasher.write(&[]);
        }
    }
}

#[test]
fn a_key_is_one_lock_however_its_hash_splits_its_bytes() {
    let mut bytes = [0; 400];
    fastrand::Rng::with_seed(1).fill(&mut bytes);
    let locks = Locks::<Rope<'_>>::new();
    for length in 0..bytes.len() {
        let _held = locks.blocking_write(&Rope(&bytes[..length], usize::MAX));
        for chunk in 1..=length {
            let second = locks.try_write(&Rope(&bytes[..length], chunk));
            assert!(second.is_none(), "{length} bytes in chunks of {chunk}");
        }
    }
}

#[test]
fn an_absolute_path_and_a_relative_one_are_different_locks() {
    fn check<K: Borrow<Path> + std::hash::Hash + for<'p> From<&'p Path>>() {
        let locks = Locks::<K>::new();
        let _absolute = locks.blocking_write(Path::new("/data/a"));
        assert!(locks.try_write(Path::new("data/a")).is_some());
        assert!(locks.try_write::<K>(&Path::new("data/a").into()).is_some());
        assert!(
            locks
                .try_write::<K>(&Path::new("//data/./a/").into())
                .is_none()
        );
        assert!(
            locks
                .write_all(["/", ""].map(Path::new))
                .try_now()
                .is_some_and(|_both| locks.len() == 3)
        );
    }
    check::<PathBuf>();
    check::<Box<Path>>();
    check::<std::rc::Rc<Path>>();
    check::<Arc<Path>>();
}

#[test]
fn paths_that_differ_in_their_separators_are_different_locks() {
    fn check<K: Borrow<Path> + ?Sized>() {
        let piece = |bits: u32, at: u32| if bits >> at & 1 == 1 { "a/" } else { "a" };
        let path = |bits| (0..11).map(|at| piece(bits, at)).collect::<String>();
        let paths: Vec<_> = (0..1 << 10).map(path).collect();
        let locks = Locks::<K>::new();
        let all = locks.write_all(paths.iter().map(Path::new)).wait();
        assert_eq!(locks.len(), paths.len());
        assert!(all.token(Path::new(&paths[5])).is_some());
    }
    check::<Path>();
    check::<PathBuf>();
    check::<&Path>();
    check::<Box<Path>>();
    check::<std::rc::Rc<Path>>();
    check::<Arc<Path>>();
    check::<Cow<'_, Path>>();
}

#[test]
fn keys_that_differ_in_one_byte_or_border_are_different_locks() {
    let mut keys = HashSet::new();
    for length in (1..17).chain(125..130).chain(237..242).chain([400]) {
        for at in 0..length {
            let (front, back) = ("a".repeat(at), "a".repeat(length - at));
            keys.insert((format!("{front}b{}", &back[1..]), String::new()));
            keys.insert((front, back));
        }
    }
    let locks = Locks::<(String, String)>::new();
    let _all = locks.write_all(&keys).try_now().expect("they are free");
    assert_eq!(locks.len(), keys.len());
}

#[test]
fn several_keys_are_locked_once_each_in_any_order() {
    let locks = Locks::<u32>::new();
    for count in 0..=5 {
        for digits in 0..4_u32.pow(count) {
            let keys: Vec<_> = (0..count).map(|at| digits >> (2 * at) & 3).collect();
            let all = locks.write_all(&keys).try_now().expect("they are free");
            for key in 0..4 {
                assert_eq!(all.token(&key).is_some(), keys.contains(&key), "{keys:?}");
                assert_eq!(locks.try_read(&key).is_none(), keys.contains(&key));
            }
        }
    }
}

#[test]
fn a_call_for_several_keys_that_gives_up_holds_none() {
    let locks = Locks::<u64>::new();
    let held = locks.blocking_read(&2);
    assert!(locks.write_all(&[1, 2, 3]).try_now().is_none());
    assert!(locks.write_all(&[1, 2, 3]).wait_timeout(ms(1)).is_none());
    assert!(locks.read_all(&[1, 2, 3]).try_now().is_some());
    assert_eq!(locks.len(), 1);
    let cancelled = Task::pending(locks.write_all(&[3, 2, 1]));
    let mut next = Task::pending(locks.write_all(&[2, 1]).into_owned());
    drop((held, cancelled));
    assert!(next.wakes() == 1 && next.poll().is_some() && locks.is_empty());
}

#[test]
fn a_future_that_moves_to_another_task_wakes_that_task() {
    let locks = Locks::<u64>::new();
    let held = locks.blocking_write(&1);
    let (first_task, waker) = Wakes::with_waker();
    let lock = waiting(locks.write(&1), &waker);
    let later = Task::pending(locks.write(&1));
    let moved = Task::pending(lock.into_owned());
    drop(held);
    assert_eq!(
        (first_task.count(), moved.wakes(), later.wakes()),
        (0, 1, 0)
    );
}

#[test]
fn owned_guards_and_futures_outlive_the_table() {
    fn is_sendable<T: Send + Sync + Unpin + 'static>() {}
    type Local = std::rc::Rc<str>;
    is_sendable::<(
        Locks<Local>,
        Lock<'_>,
        Guard<'_>,
        LockAll<'_, Local>,
        MultiGuard<'_, Local>,
    )>();
    let locks = Locks::<u64>::new();
    let held = locks.try_write_owned(&1).expect("it is free");
    let mut next = Task::pending(locks.clone().write_owned(&1));
    drop(locks);
    assert!(next.poll().is_none());
    let token = thread::spawn(move || held.token())
        .join()
        .expect("no panic");
    assert!(next.poll().expect("its turn").token() > token);
}

#[test]
fn a_panic_of_a_holder_or_a_waker_poisons_nothing() {
    let locks = Locks::<u64>::new();
    let failed = catch_unwind(|| {
        let _held = locks.blocking_write(&1);
        panic!("on purpose");
    });
    assert!(failed.is_err());
    let mut held = locks.try_write(&1).expect("it is free");
    for _ in 0..2 {
        let next = waiting(locks.write(&1), &on_wake(|| panic!("on purpose")));
        drop(held);
        held = next.try_now().expect("its turn");
    }
}

#[test]
fn the_drop_of_a_waker_may_call_the_table() {
    tenure_test_support::threads::within(60 * SECOND, || {
        let locks = Locks::<u64>::new();
        let unlocks_when_dropped = || {
            let reading = locks.try_read_owned(&1).expect("no waiter is left");
            on_wake(move || _ = reading.token())
        };
        let wakers = [unlocks_when_dropped(), unlocks_when_dropped()];
        let cancelled = wakers
            .into_iter()
            .fold(locks.write(&1), |lock, waker| waiting(lock, &waker));
        assert_eq!(locks.len(), 1, "the first waker is replaced");
        drop(cancelled);
        assert!(locks.is_empty());
    });
}

#[test]
fn a_writer_follows_thousands_of_readers() {
    let locks = Locks::<u64>::new();
    let first = locks.blocking_write(&1);
    let readers: Vec<_> = (0..5_000).map(|_| Task::pending(locks.read(&1))).collect();
    let mut writer = Task::pending(locks.write(&1));
    drop(first);
    for mut reader in readers {
        assert!(writer.poll().is_none() && reader.poll().is_some());
    }
    assert!(writer.poll().is_some() && locks.is_empty());
}

/// I1, I2.
#[test]
fn readers_have_their_own_tokens_and_leave_in_any_order() {
    for first_to_leave in 0..4 {
        let locks = Locks::<u64>::new();
        let writing = locks.blocking_write(&1);
        let mut behind = [(); 3].map(|()| Task::pending(locks.read(&1)));
        let leaver = Task::pending(locks.read(&1));
        let mut tokens = vec![writing.token()];
        drop((writing, leaver));
        let mut readers: Vec<_> = behind.iter_mut().filter_map(Task::poll).collect();
        readers.push(locks.blocking_read(&1).downgrade());
        tokens.extend(readers.iter().map(Guard::token));
        let mut writer = Task::pending(locks.write(&1));
        readers.rotate_left(first_to_leave);
        for (left, reader) in readers.into_iter().enumerate() {
            assert_eq!((locks.usage(&1).holders, locks.len()), (4 - left, 4 - left));
            assert!(writer.poll().is_none());
            drop(reader);
        }
        tokens.extend(writer.poll().map(|writing| writing.token()));
        assert!(tokens.len() == 6 && tokens.is_sorted_by(|a, b| a < b));
        assert!(locks.is_empty());
    }
}

#[test]
fn a_seed_decides_all_tokens() {
    let tokens = |seed| {
        let locks = Locks::<String>::with_seed(HashSeed::new(seed));
        let token = |key| locks.blocking_write(&format!("{key:040}")).token();
        (0..2_000).map(token).collect::<Vec<_>>()
    };
    assert!(tokens(1) == tokens(1) && tokens(1) != tokens(2));
}
