"""Runs the manual's recipes for clients as they are written.

Usage: python3 run.py WORK     the directory that `install.sh` has filled, with the program `tenure`

A recipe that no test uses is a failure. The servers listen at the ports that the manual names. `outages.py` runs the recipes
for groups and clusters.
"""

import socket
import subprocess
import sys
import traceback
from contextlib import contextmanager

from console import Shell, ask, wait_for, wait_for_shards
from recipes import CLUSTER, MANUAL, NODES, REPLACE_COUNTER, WORK, java, node, php, python, ruby, rust

SERVER, REDIS, ETCD = 7379, 6380, [2379, 2380]


def expect(found, expected):
    assert found == expected, f"{found} instead of {expected}"


def expect_rising(tokens, count, above=0):
    numbers = [above, *map(int, tokens)]
    assert len(tokens) == count and numbers == sorted(set(numbers)), f"not {count} rising tokens: {numbers}"


@contextmanager
def server_and_redis():
    with Shell(WORK) as shell:
        shell.run(f"tenure serve & redis-server --bind 127.0.0.1 --port {REDIS} --save '' >&2 &")
        wait_for(SERVER, REDIS)
        yield shell


def the_first_session_prints_what_it_shows():
    with Shell(WORK) as shell:
        shell.type(MANUAL.find("docs/operators/server/README.md", "Start", "console"), [SERVER])


def each_language_holds_its_lock_and_releases_it():
    with server_and_redis():
        for run in [python, node, java, ruby, php, rust]:
            expect(run("point", SERVER) if run is node else run("point"), ["held 1"])
            expect(ask(SERVER, "EXISTS", "report"), "0")


def a_holder_gets_its_own_token_and_never_that_of_the_next():
    with server_and_redis():
        expect_rising(python("token", "Redis", SERVER), 8)
        *tokens, last = java("token", "token", "overtaken")
        expect_rising(tokens, 2)
        expect(last, "ended")


def a_group_fails_over_and_is_one_server_to_its_clients():
    with Shell(WORK) as shell:
        session = MANUAL.find("docs/operators/server/groups.md", "Start", "console")
        start = session.index("$ redis-cli")
        shell.type(session[:start], [])
        shell.type(session[start:], NODES)
    with Shell(WORK) as shell:
        shell.type(session[:start], [])
        wait_for(*NODES)
        for kind in ["Redis", "RedisCluster"]:
            expect_rising(python("token", kind, NODES[1]), 8)
        expect(node("eachNode", NODES[0]), ["no quorum"])


def a_cluster_serves_its_clients():
    with Shell(WORK) as shell:
        shell.type(MANUAL.find(*CLUSTER, "console"), NODES)
        wait_for_shards(*NODES)
        ask(NODES[0], "-c", "DEL", "report")
        expect_rising(python("token", "RedisCluster", NODES[0]), 8)


def tokens_rise_through_a_migration_with_downtime():
    with server_and_redis():
        ask(REDIS, "MSET", "redisson_lock_token:{report}", 499, "channel-fence", 69)
        expect(java("old report") + python("portalocker", REDIS), ["500", "70"])
        python("copy")
        expect(java("new report") + python("portalocker", SERVER), ["501", "71"])
        python("copy")
        expect(ask(SERVER, "GET", "channel-fence"), "71")


def tokens_rise_through_a_migration_without_downtime():
    with server_and_redis():
        ask(REDIS, "MSET", "redisson_lock_token:{report}", 499, "redisson_lock_token:{rare}", 69)
        rare, *tokens = java("old rare", "old report", "both", "old report", "old report", "both")
        python("copy")
        later, *rest = java("new rare", "new report", "new report", "both")
        # Clients that have died between the two locks leave Redis's counter ahead.
        ask(REDIS, "INCRBY", "redisson_lock_token:{report}", 10)
        expect_rising(tokens + rest + java("both", "new report", "both"), 11, above=499)
        expect([rare, later], ["70", "71"])


def the_tokens_of_the_server_can_continue_a_counter():
    with server_and_redis() as shell:
        shell.type(MANUAL.find(*REPLACE_COUNTER, "console"), [])


def no_recipe_is_left_out():
    expect([f"{block.page}, {block.heading}: {block.language}" for block in MANUAL.unused()], [])


TESTS = [
    the_first_session_prints_what_it_shows,
    each_language_holds_its_lock_and_releases_it,
    a_holder_gets_its_own_token_and_never_that_of_the_next,
    a_group_fails_over_and_is_one_server_to_its_clients,
    a_cluster_serves_its_clients,
    tokens_rise_through_a_migration_with_downtime,
    tokens_rise_through_a_migration_without_downtime,
    the_tokens_of_the_server_can_continue_a_counter,
    no_recipe_is_left_out,
]


def main():
    # The recipes must not reach a server that this test has not started.
    for port in [SERVER, REDIS, *NODES, *ETCD]:
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            return f"port {port} is taken, and this user may not make a network: run this as root"
    (WORK / "manual.log").write_text("")
    failed = 0
    for test in TESTS:
        try:
            test()
            print("PASS", test.__name__, flush=True)
        except (AssertionError, LookupError, OSError, subprocess.TimeoutExpired):
            failed += 1
            print("FAIL", test.__name__, traceback.format_exc(limit=-2), sep="\n", flush=True)
    print(f"{len(TESTS) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
