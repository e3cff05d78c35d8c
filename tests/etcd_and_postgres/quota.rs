//! An etcd that compacts nothing by itself, with a small quota.

use std::time::Duration;

use etcd_client::{Client, ConnectOptions, GetOptions, Permission};
use tenure::node::cluster::{Etcd, SessionId, Store, StoreError};
use tenure::reservation::{self, Reservation};
use tenure_test_support::servers;
use tenure_test_support::stores::{LONG, eventually};
use tokio::runtime::Runtime;

use crate::authority::tokens;

const ME: SessionId = SessionId::new(1).unwrap();
const QUOTA: usize = 16 << 20;
const RECORD: [u8; 16 << 10] = [7; 16 << 10];
/// So many records fill the quota.
const FULL: u64 = (QUOTA / RECORD.len()) as u64;

/// A server, and another user of it.
struct Shared {
    server: servers::Etcd,
    runtime: Runtime,
    other: Client,
}

impl Shared {
    fn new(quota: usize) -> Self {
        let quota = format!("--quota-backend-bytes={quota}");
        let server = servers::Etcd::start_with(&[&quota, "--bcrypt-cost=4"]);
        let runtime = Runtime::new().unwrap();
        let other = runtime.block_on(Client::connect([server.endpoint()], None));
        Self {
            other: other.unwrap(),
            server,
            runtime,
        }
    }

    fn store(&self) -> Etcd {
        let store = Etcd::new([self.server.endpoint()], "orders").unwrap();
        store.timeout(LONG)
    }

    /// Returns the revision.
    fn put(&self, key: &str, value: &[u8]) -> i64 {
        let mut other = self.other.clone();
        let put = self.runtime.block_on(other.put(key, value, None));
        put.unwrap().header().unwrap().revision()
    }

    fn has_history_from(&self, revision: i64) -> bool {
        let then = Some(GetOptions::new().with_revision(revision));
        let mut other = self.other.clone();
        self.runtime.block_on(other.get("other", then)).is_ok()
    }
}

fn append(store: &Etcd, number: u64) -> Result<(), StoreError> {
    store.append_record(ME, number, &RECORD, number)
}

#[test]
fn a_journal_outlasts_the_quota_and_leaves_recent_history_and_watches() {
    let shared = Shared::new(QUOTA);
    let [store, waiter] = [shared.store(), shared.store()];
    store.open_session(ME, LONG).unwrap();
    let watch = shared.runtime.block_on(async {
        let mut other = shared.other.clone();
        other.watch("watched", None).await
    });
    let mut watch = watch.unwrap();
    assert!(!waiter.wait(0, Duration::from_millis(500)));
    let first = shared.put("other", b"");
    let mut recent = first;
    for number in 1..=2 * FULL {
        append(&store, number).unwrap();
        if number == FULL / 4 {
            assert!(shared.has_history_from(first), "there was no need yet");
        }
        if number % (FULL / 16) == 0 {
            assert!(shared.has_history_from(recent), "at record {number}");
            recent = shared.put("other", b"");
        }
    }
    assert!(!shared.has_history_from(first));

    shared.put("watched", b"");
    loop {
        let message = shared.runtime.block_on(watch.message()).unwrap().unwrap();
        assert!(!message.canceled());
        if !message.events().is_empty() {
            break;
        }
    }
    store.append(1, b"entry", 0).unwrap();
    eventually(|| waiter.wait(0, Duration::from_secs(1)).then_some(()));
}

#[test]
fn recent_history_stays_in_an_etcd_that_is_half_full_of_live_data() {
    let shared = Shared::new(2 * QUOTA);
    for key in 0..FULL / 8 {
        shared.put(&format!("live/{key}"), &RECORD.repeat(8));
    }
    let store = shared.store();
    store.open_session(ME, LONG).unwrap();
    let mut recent = shared.put("other", b"");
    for number in 1..=2 * FULL {
        append(&store, number).unwrap();
        if number % (FULL / 32) == 0 {
            assert!(shared.has_history_from(recent), "at record {number}");
            recent = shared.put("other", b"");
        }
    }
}

#[test]
fn writers_that_live_only_briefly_outlast_the_quota() {
    let shared = Shared::new(QUOTA);
    shared.store().open_session(ME, LONG).unwrap();
    let mut store = shared.store();
    for number in 1..=3 * FULL / 2 {
        if number % 16 == 0 {
            store = shared.store();
        }
        append(&store, number).unwrap();
    }
}

/// A cluster of lock servers keeps its locks in one.
#[test]
fn a_registry_outlasts_the_quota() {
    let shared = Shared::new(QUOTA);
    let registry = shared.store().registry();
    shared.put("head", b"");
    for _ in 0..3 * FULL / 2 {
        let swap = registry.swap("head", Some(b""), b"", Some(("part", &RECORD)));
        assert!(shared.runtime.block_on(swap).unwrap());
    }
}

#[test]
fn a_reservation_outlasts_the_quota() {
    let shared = Shared::new(2 << 20);
    let name = "x".repeat(512);
    let options = reservation::Etcd::options([shared.server.endpoint()], &name).prefix(&name);
    let mut backend = options.term(LONG).connect().unwrap();
    backend.campaign(Duration::ZERO).unwrap();
    for _ in 0..2500 {
        backend.reserve(tokens(1)).unwrap();
    }
}

#[test]
fn a_user_that_may_not_compact_stops_before_the_quota_until_root_has_compacted() {
    let mut shared = Shared::new(QUOTA);
    shared.other = shared.runtime.block_on(async {
        let mut client = shared.other.clone();
        for name in ["root", "app"] {
            client.user_add(name, "secret", None).await.unwrap();
            client.role_add(name).await.unwrap();
            client.user_grant_role(name, name).await.unwrap();
        }
        let keys = Permission::read_write("tenure").with_prefix();
        client.role_grant_permission("app", keys).await.unwrap();
        client.auth_enable().await.unwrap();
        let root = ConnectOptions::new().with_user("root", "secret");
        let root = Client::connect([shared.server.endpoint()], Some(root));
        root.await.unwrap()
    });
    let store = shared.store().user("app", "secret");
    store.open_session(ME, LONG).unwrap();
    let refusal = |number| Some((number, append(&store, number).err()?));
    let (number, error) = (1..2 * FULL).find_map(refusal).unwrap();
    assert!(error.to_string().contains("auto-compaction"), "{error}");
    let revision = shared.put("other", &RECORD);
    let compacted = shared.other.compact(revision, None);
    shared.runtime.block_on(compacted).unwrap();
    eventually(|| append(&store, number).ok());
}
