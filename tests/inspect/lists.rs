//! Lists of locks: their columns, their conditions and their pages.

use std::collections::BTreeSet;
use std::time::Duration;

use tenure::node::inspect::{Cursor, Query};
use tenure::node::{Node, NodeBuilder, Routing};
use tenure::{HolderId, Mode, OwnerId};

use crate::world::{
    HASHED, ServerOptions, TTL, WITH_NAMES, World, account, names, seconds, shards, worlds,
};

#[test]
fn a_node_without_shards_sees_names_ages_holders_and_clients() {
    for world in worlds() {
        let client = world.client("billing");
        let mut transfer = client.transaction(7, TTL);
        let keys: Vec<_> = (0..96).step_by(8).map(account).collect();
        let wanted = keys.iter().map(|key| (key, Mode::Exclusive));
        let tokens = world.run(transfer.lock_all(wanted)).unwrap();
        world.pass(Duration::from_secs(10));
        world.run(transfer.prepare_async()).unwrap();

        let locks = world.all();
        assert_eq!(names(&locks), keys);
        let id = locks[0].holder.unwrap();
        assert_eq!(id.to_string().parse(), Ok(id));
        for lock in &locks {
            let at = keys.iter().position(|key| *key == lock.key.to_string());
            assert_eq!(lock.token, Some(tokens[at.unwrap()]));
            assert_eq!((lock.owner, lock.mode), (OwnerId(7), Mode::Exclusive));
            assert_eq!((lock.holder, lock.is_prepared), (Some(id), true));
            assert_eq!(lock.client.as_deref(), Some("billing"));
            assert_eq!(seconds(lock.age.unwrap()), 10);
            assert!(lock.remaining.unwrap() > TTL.saturating_sub(Duration::from_secs(1)));
        }
        let nodes: BTreeSet<_> = locks.iter().map(|lock| lock.node.as_str()).collect();
        assert_eq!(nodes, ["a", "b", "c"].into());
        // A server sees the same.
        let page = world.run(world.servers[1].inspect().locks(Query::new()));
        assert_eq!(names(&page.items), keys);
    }
}

#[test]
fn each_way_to_lock_tells_its_name() {
    let introspecting: ServerOptions = |node, locks| node.locks(locks.introspection(true));
    for options in [WITH_NAMES, introspecting] {
        let world = World::with(HASHED, shards(HASHED), options);
        let client = world.client_with(|builder| builder);
        let session = client.session(2, TTL).unwrap();
        let mut transfer = client.transaction(3, TTL);
        let delayed = client.acquire(account(1), 1, TTL).lock_delay(TTL);
        let _guards = (
            world
                .run(client.acquire(account(0), 1, TTL).shared())
                .unwrap(),
            world.run(delayed).unwrap(),
            world
                .run(client.acquire(account(2), 1, TTL).reentrant())
                .unwrap(),
            world
                .run(client.acquire_all([account(3), account(4)], 1, TTL))
                .unwrap(),
            world.run(session.acquire(account(5))).unwrap(),
            world.run(transfer.lock(account(6), Mode::Shared)).unwrap(),
            world
                .run(transfer.lock(account(6), Mode::Exclusive))
                .unwrap(),
        );
        world.pass(Duration::from_secs(3));
        let locks = world.all();
        assert_eq!(names(&locks), (0..7).map(account).collect::<Vec<_>>());
        for lock in &locks {
            assert_eq!(lock.client.as_deref(), Some(client.label()), "{lock:?}");
            assert_eq!(lock.in_session, lock.owner == OwnerId(2));
            assert_eq!(lock.age.map(seconds), Some(3), "{lock:?}");
        }
    }
}

#[test]
fn a_lock_that_was_waited_for_has_its_name_and_the_age_of_its_grant() {
    let world = World::new(HASHED);
    let client = world.client("worker");
    let first = world.run(client.acquire(account(1), 1, TTL)).unwrap();
    let second = world.start(client.acquire(account(1), 2, TTL));
    world.pass(Duration::from_secs(2));
    drop(first);
    let _second = world.run(second).unwrap();
    let locks = world.all();
    assert_eq!(names(&locks), [account(1)]);
    assert!(locks[0].age.unwrap() < Duration::from_secs(1));
}

#[test]
fn numbers_parts_and_hostile_names_print_as_one_line() {
    let world = World::new(HASHED);
    let client = world.client("worker");
    let mut transfer = client.transaction(1, TTL);
    let long = "x".repeat(5000);
    world.run(transfer.lock(17, Mode::Shared)).unwrap();
    world
        .run(transfer.lock(("users", 17), Mode::Shared))
        .unwrap();
    for name in [
        &b"a\nb"[..],
        b"\x1b[2J\xff and more than 15 bytes",
        long.as_bytes(),
    ] {
        world.run(transfer.lock(name, Mode::Shared)).unwrap();
    }
    let escaped = r"\u{1b}[2J\xff and more than 15 bytes";
    let cut = format!("{}...{}", &long[..160], client.key(&long));
    let expected = ["17", escaped, r"a\nb", "users/17", &cut];
    assert_eq!(names(&world.all()), expected);
    assert_eq!(names(&world.list(Query::new().prefix(b"\x1b["))), [escaped]);
    assert_eq!(names(&world.list(Query::new().prefix("1"))), ["17"]);
}

#[test]
fn a_client_can_keep_its_names_to_itself() {
    let world = World::new(HASHED);
    let client = world.client_with(|builder| builder.key_names(false));
    let _lease = world.run(client.acquire(account(1), 1, TTL)).unwrap();
    let locks = world.all();
    assert_eq!(locks[0].key.name, None);
    assert_eq!(locks[0].key.key, client.key(account(1)));
}

#[test]
fn a_client_stops_sending_names_that_no_node_keeps() {
    let sizes = [NodeBuilder::locks, WITH_NAMES].map(|options| {
        let world = World::with(HASHED, shards(HASHED), options);
        let client = world.client("worker");
        let _first = world.run(client.acquire(account(1), 1, TTL)).unwrap();
        world.longest_request.set(0);
        let _second = world.run(client.acquire("x".repeat(150), 1, TTL)).unwrap();
        let size = world.longest_request.get();
        (
            world
                .all()
                .iter()
                .filter(|lock| lock.key.name.is_some())
                .count(),
            size,
        )
    });
    assert_eq!(sizes.map(|(named, _)| named), [0, 2]);
    assert!(sizes[0].1 + 100 < sizes[1].1, "{sizes:?}");
}

#[test]
fn keys_in_the_slots_of_the_caller_have_names() {
    let world = World::new(Routing::Caller { slots: 48 });
    let client = world.client("worker");
    let shards = [0, 4, 47].map(|slot| client.shard(slot));
    let lease = |shard: &'_ tenure::node::Shard<'_>| {
        world
            .run(shard.acquire(account(1), 1, TTL))
            .unwrap()
            .detach()
    };
    for shard in &shards {
        lease(shard);
    }
    assert_eq!(names(&world.all()), [account(1), account(1), account(1)]);
    let page = world.run(world.inspect().within(4..8).locks(Query::new()));
    assert_eq!((page.items.len(), page.items[0].node.as_str()), (1, "b"));
}

#[test]
fn a_query_chooses_by_prefix_owner_and_holder() {
    for world in worlds() {
        let (one, other) = (world.client("one"), world.client("other"));
        let mut first = one.transaction(1, TTL);
        let mut second = other.transaction(1, TTL);
        let session = other.session(2, TTL).unwrap();
        for number in [10, 11, 50] {
            world
                .run(first.lock(account(number), Mode::Shared))
                .unwrap();
        }
        world.run(second.lock(account(11), Mode::Shared)).unwrap();
        let _leases = [12, 90].map(|number| world.run(session.acquire(account(number))).unwrap());

        let listed = |query| names(&world.list(query));
        let prefix = || Query::new().prefix("accounts/1");
        assert_eq!(listed(prefix()), [10, 11, 11, 12].map(account));
        assert_eq!(listed(prefix().owner(2)), [account(12)]);
        assert_eq!(listed(Query::new().owner(3)), [""; 0]);
        let id = |number| {
            world.list(Query::new().prefix(account(number)))[0]
                .holder
                .unwrap()
        };
        assert_eq!(
            listed(Query::new().holder(id(50))),
            [10, 11, 50].map(account)
        );
        assert_eq!(listed(Query::new().holder(id(90))), [12, 90].map(account));
        assert_eq!(listed(prefix().holder(id(90))), [account(12)]);
        let sharers = world.list(Query::new().prefix(account(11)));
        let clients: Vec<_> = sharers.iter().map(|lock| lock.client.as_deref()).collect();
        assert_eq!(clients, [Some("one"), Some("other")]);
    }
}

#[test]
fn each_lock_is_on_one_page_while_shards_move_and_messages_fail() {
    for (seed, routing) in (1..=6).zip([HASHED, Routing::Ranges].into_iter().cycle()) {
        let world = World::new(routing);
        let client = world.client("worker");
        let mut transfers = [1, 2].map(|owner| client.transaction(owner, 10 * TTL));
        let mut expected = vec![];
        for transfer in &mut transfers {
            let wanted = (0..60).map(|number| (account(number), Mode::Shared));
            let tokens = world.run(transfer.lock_all(wanted)).unwrap();
            expected.extend(
                (0..60)
                    .map(|number| client.key(account(number)))
                    .zip(tokens),
            );
        }
        expected.sort();

        world.faults.set(seed);
        let mut listed = vec![];
        let mut query = Some(Query::new().limit(7));
        while let Some(own) = query {
            let mut call = Box::pin(world.inspect().timeout(TTL / 2).locks(own.clone()));
            // The shard leaves after its node has said that it serves it.
            let _ = crate::world::poll(call.as_mut());
            world.exchange();
            world.move_shard(listed.len() % 12);
            let page = world.run(call);
            assert!(page.is_complete() && page.items.len() <= 7);
            assert!(page.items.iter().all(|lock| lock.holder.is_some()));
            listed.extend(
                page.items
                    .iter()
                    .map(|lock| (lock.key.key, lock.token.unwrap())),
            );
            query = page.next.map(|next| own.after(next));
        }
        assert_eq!(listed, expected, "seed {seed}");
    }
}

#[test]
fn a_large_node_is_read_in_slices_and_long_names_end_a_page_early() {
    let world = World::with(
        Routing::Ranges,
        vec![(tenure::node::Span::keys("", ""), 0)],
        WITH_NAMES,
    );
    let server = &world.servers[0];
    for number in 0..40_000_u64 {
        server
            .try_acquire(number, number % 1000, TTL)
            .unwrap()
            .detach();
    }
    let long = |number| format!("{number:03}{}", "x".repeat(3000));
    for number in 0..800 {
        server
            .try_acquire(long(number), 5000, TTL)
            .unwrap()
            .detach();
    }
    world.polls.set(true);
    let numbers: Vec<_> = world
        .list(Query::new().owner(7))
        .iter()
        .map(|lock| lock.key.key.as_raw())
        .collect();
    assert_eq!(numbers, (7..40_000).step_by(1000).collect::<Vec<_>>());
    assert!(world.messages.get() > 3, "one request has read all");

    let expected: Vec<_> = (0..800)
        .map(long)
        .map(|name| format!("{}...{:#034x}", &name[..1024], server.key(&name).as_raw()))
        .collect();
    assert_eq!(
        names(&world.list(Query::new().owner(5000).limit(1000))),
        expected
    );
    assert!((100 << 10..256 << 10).contains(&world.longest_answer.get()));
}

#[test]
fn ranges_are_listed_with_their_bounds() {
    let world = World::new(Routing::Ranges);
    let client = world.client("scanner");
    let rows = client.space("rows");
    let mut scan = client.transaction(1, TTL);
    world
        .run(scan.lock_byte_range(&rows, "accounts/01".."accounts/12", Mode::Shared))
        .unwrap();
    let locks = world.list(Query::new().prefix("rows["));
    // A piece on each of two nodes.
    assert!(!locks.is_empty());
    for lock in &locks {
        assert_eq!(lock.client.as_deref(), Some("scanner"));
        assert_eq!(lock.key.range.as_ref().unwrap().space, client.key("rows"));
    }
    assert_eq!(locks[0].holder, locks[locks.len() - 1].holder);
}

#[test]
fn a_lease_that_is_over_or_transferred_does_not_name_its_old_holder() {
    let world = World::new(HASHED);
    let client = world.client("worker");
    let short = client.acquire("short", 1, Duration::from_secs(1));
    let _short = world.run(short).unwrap();
    let token = world.run(client.acquire("given", 1, TTL)).unwrap().detach();
    let old = world.list(Query::new().prefix("given"))[0].holder.unwrap();
    world.run(client.transfer_async("given", token, 2)).unwrap();
    world.pass(Duration::from_millis(1500));
    let locks = world.all();
    assert_eq!(names(&locks), ["given"]);
    assert_eq!((locks[0].owner, locks[0].holder), (OwnerId(2), None));
    assert_eq!(world.run(world.inspect().end(old)).locks, 0);
    assert_eq!(names(&world.all()), ["given"]);
}

#[test]
fn a_node_without_a_transport_lists_its_own_shards_at_once() {
    let node = Node::builder("bank", HASHED)
        .label("alone")
        .build()
        .unwrap();
    node.open(0..24, 1).unwrap();
    let key = (0..100)
        .find(|&key: &u64| node.slot_of(key).unwrap() < 24)
        .unwrap();
    let mut transaction = node.transaction(1, TTL);
    let id = transaction.id();
    transaction.try_lock(key, Mode::Shared).unwrap();
    let page = node
        .inspect()
        .timeout(Duration::MAX)
        .locks(Query::new())
        .wait();
    assert_eq!(page.unanswered, [(24..48).into()]);
    let lock = &page.items[0];
    assert_eq!(
        (lock.holder, lock.client.as_deref()),
        (Some(id), Some("alone"))
    );
}

#[test]
fn text_that_is_no_cursor_or_id_is_refused() {
    let cursor = format!("{}h{}", "0a".repeat(16), "f".repeat(16));
    assert_eq!(cursor.parse::<Cursor>().unwrap().to_string(), cursor);
    for bad in [
        "",
        "h",
        &cursor[1..],
        &cursor.replace('h', "x"),
        &cursor.replacen('0', "+", 1),
        &"é".repeat(25),
    ] {
        assert!(bad.parse::<Cursor>().is_err(), "{bad}");
    }
    for bad in [
        "",
        "7",
        "7/",
        "/7",
        "+7/1",
        "7/1/2",
        "7/-1",
        "7/18446744073709551616",
    ] {
        assert!(bad.parse::<HolderId>().is_err(), "{bad}");
    }
}

#[test]
fn a_list_goes_on_behind_the_locks_that_one_request_can_note() {
    let world = World::with(HASHED, vec![((0..48).into(), 0)], WITH_NAMES);
    let server = &world.servers[0];
    let (rows, mut scan) = (server.space("rows"), server.transaction(1, TTL));
    // A space is read at one go, and has more locks here than a request keeps in memory.
    for position in 0..135_000 {
        scan.try_lock_at(&rows, position, Mode::Shared).unwrap();
    }
    let query = Query::new().prefix("rows[13499");
    let first = world.run(world.inspect().locks(query.clone()));
    assert!(first.next.is_some() && first.items.len() < 11);
    assert_eq!(world.list(query).len(), 11);
}

#[test]
fn locks_keep_their_names_ages_and_clients_through_moves_and_failovers() {
    for world in worlds() {
        let client = world.client("worker");
        let keys: Vec<_> = (0..12).map(account).collect();
        let session = client.session(2, TTL).unwrap();
        world.pass(Duration::from_secs(4));
        let mut transfer = client.transaction(3, TTL);
        let wanted = keys[4..].iter().map(|key| (key, Mode::Exclusive));
        let delayed = client.acquire(&keys[1], 1, TTL).lock_delay(TTL);
        let _guards = (
            world.run(client.acquire(&keys[0], 1, TTL)).unwrap(),
            world.run(delayed).unwrap(),
            world.run(client.acquire(&keys[2], 1, TTL).shared()),
            world.run(session.acquire(&keys[3])).unwrap(),
            world.run(transfer.lock_all(wanted)).unwrap(),
        );
        world.run(transfer.keep_alive_async()).unwrap();
        // The client says nothing more, so the other servers know it only from its locks.
        for round in 1..=3 {
            world.pass(Duration::from_secs(5));
            world.reassign(round % 3);
            let page = world.run(world.inspect().locks(Query::new().prefix("accounts/")));
            assert_eq!(
                (names(&page.items), page.is_complete()),
                (keys.clone(), true)
            );
            for lock in &page.items {
                assert_eq!(lock.client.as_deref(), Some("worker"), "{lock:?}");
                assert_eq!(lock.age.map(seconds), Some(5 * round as u64), "{lock:?}");
            }
        }
    }
}

#[test]
fn a_server_that_a_client_has_never_called_has_its_label() {
    for world in worlds() {
        let client = world.client("worker");
        let _lease = world.run(client.acquire(account(1), 1, TTL)).unwrap();
        world.disconnect(&client);
        let mut nodes = BTreeSet::new();
        for server in 0..3 {
            world.reassign(server);
            let lock = world.all().remove(0);
            assert_eq!(lock.client.as_deref(), Some("worker"));
            nodes.insert(lock.node);
        }
        assert_eq!(nodes, ["a", "b", "c"].map(String::from).into());
    }
}

#[test]
fn a_list_by_prefix_counts_the_locks_whose_names_are_unknown() {
    let world = World::new(HASHED);
    let open = world.client("open");
    let secret = world.client_with(|builder| builder.key_names(false));
    let take = |client: &Node, key: &str, owner: u64| {
        world.run(client.acquire(key, owner, TTL)).unwrap().detach();
    };
    for key in [
        &account(1),
        &account(2),
        "another name that is long",
        "short",
    ] {
        take(&open, key, 1);
    }
    let query = || Query::new().prefix("accounts/").limit(1);
    let page = |query| world.run(world.inspect().locks(query));
    assert_eq!(page(query()).unnamed, 0);

    take(&secret, &account(3), 2);
    let _waiter = world.start(secret.acquire(account(3), 3, TTL));
    let server = world.server_of(&open.span_of(account(4)).unwrap());
    take(&world.servers[server.unwrap()], &account(4), 4);
    let first = page(query());
    assert_eq!(first.unnamed, 3);
    assert_eq!(page(query().after(first.next.unwrap())).unnamed, 0);
    assert_eq!(page(query().owner(2)).unnamed, 1);
    assert_eq!(page(Query::new()).unnamed, 0);
    assert_eq!(world.run(world.inspect().waits(query())).unnamed, 1);
    (0..12).for_each(|at| world.move_shard(at));
    assert!(page(query().owner(1)).is_complete());
    assert!(!page(query().owner(2)).is_complete());
    assert!(page(Query::new().owner(2)).is_complete());
}

#[test]
fn a_name_that_is_cut_off_is_marked_and_matches_a_longer_prefix() {
    let world = World::new(HASHED);
    let client = world.client("worker");
    // Byte 160 is the first half of a character.
    let start = format!("x{}", "é".repeat(100));
    let whole = "y".repeat(160);
    for name in [&format!("{start}/1"), &format!("{start}/2"), &whole] {
        world.run(client.acquire(name, 1, TTL)).unwrap().detach();
    }
    let locks = world.list(Query::new().prefix(&start));
    assert_eq!(locks.len(), 2);
    for lock in &locks {
        assert!(lock.key.is_cut);
        assert_eq!(lock.key.name.as_deref(), Some(&start.as_bytes()[..159]));
    }
    assert_ne!(locks[0].key.to_string(), locks[1].key.to_string());
    assert_eq!(names(&world.list(Query::new().prefix(&whole))), [&*whole]);
    assert_eq!(world.list(Query::new().prefix(whole + "y")), []);
}
