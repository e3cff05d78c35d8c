#!/usr/bin/env bash
# Redis clients and lock libraries, from their packages, against `tenure serve`. Prints a line for each.
# Usage: bash tests/lock_server_clients/run.sh [SUITE...]     all but `control` without a name
#
#   server, group        the scenario of libraries/scenario.py, on one server and on a group that loses its leader
#   control              the same on a Redis, to tell a fault of the server from one of a library or the test
#   redis-py, redlock-npm, redlock-py, redis-lock      the libraries' own lock tests, unchanged
#   node-redis           the usual recipe
#   manual               the recipes for clients in the manual, as they are written
#   outages              those for a group, while its leader is killed, hangs or is cut off, and through rollouts; needs root
#   cluster-outages      the same for a node of a cluster
#   repeats              Redisson under Sentinel runs nothing twice in 20 depositions, restarts and kills each; needs root
#   lost-replies         a release whose reply is lost leaves the next holder its lock, with each library
#   large                Redisson with thousands of readers and values, on one server and through a follower
#   failovers            Redisson keeps its master in a healthy group, and no lock is stuck after five kills of the leader
#   histories            clients of two libraries compete, and their answers are checked
#
# TENURE_BIN is the program, with the feature `cluster`; without it, a debug build. TENURE_CLIENTS=latest takes the libraries' latest versions.
# Some of the suites go to port 6379 of this machine. So the server and they run in a network of their own, apart from a
# Redis that may be here; where that is not allowed, the port has to be free.
# The packages stay in target/clients.
set -euo pipefail
cd "$(dirname "$0")/../.."

if [ -z "${TENURE_CLIENTS_APART:-}" ]; then
    work="${CARGO_TARGET_DIR:-$PWD/target}/clients/${TENURE_CLIENTS:-pinned}"
    mkdir -p "$work"
    if [ -z "${TENURE_BIN:-}" ]; then
        bash .ci/need protoc libprotobuf-dev
        cargo build --quiet --all-features --bin tenure
        TENURE_BIN="${CARGO_TARGET_DIR:-$PWD/target}/debug/tenure"
    fi
    # Later builds may put another program in its place.
    cp "$TENURE_BIN" "$work/tenure"
    bash .ci/need nft
    bash tests/lock_server_clients/install.sh "$work"
    export TENURE_CLIENTS_APART="$work"
    apart=(unshare --net)
    [ "$(id -u)" = 0 ] || apart=(unshare --map-root-user --net)
    if "${apart[@]}" true 2>/dev/null; then
        exec "${apart[@]}" bash "$0" "$@"
    fi
    if (exec 3<>/dev/tcp/127.0.0.1/6379) 2>/dev/null; then
        echo 'port 6379 is taken, and this user may not make a network: run this as root' >&2
        exit 1
    fi
    exec bash "$0" "$@"
fi

work=$TENURE_CLIENTS_APART
ip link set lo up 2>/dev/null || true
data=$(mktemp -d)
# The tested versions of Redisson do not retry the release of a semaphore.
export TENURE_REDISSON_SEMAPHORES=true
"$work/tenure" serve --listen 127.0.0.1:6379 --data "$data" >"$work/server.log" 2>&1 &
server=$!
trap 'kill $server 2>/dev/null || true; rm -rf "$data"' EXIT
for _ in $(seq 100); do
    grep -q listening "$work/server.log" && break
    sleep 0.05
done

failed=0
chosen=("$@")
is_chosen() { [[ " ${chosen[*]} " = *" $1 "* ]] || { [ "${#chosen[@]}" = 0 ] && [ "$1" != control ]; }; }

modes=()
for mode in server group control; do
    if is_chosen "$mode"; then
        modes+=("$mode")
    fi
done
if [ "${#modes[@]}" -gt 0 ]; then
    python3 -B tests/lock_server_clients/libraries/scenario.py "$work" "${modes[@]}" || failed=1
fi

suite() { # name directory pattern-of-the-count command...
    local name=$1 directory=$2 count=$3 log="$work/suite-$1.log"
    shift 3
    is_chosen "$name" || return 0
    if (cd "$work/$directory" && timeout 900 "$@") >"$log" 2>&1 && grep -qE "$count" "$log"; then
        echo "PASS $name: $(grep -E "$count" "$log" | tail -1 | sed 's/^[ =]*//; s/[ =]*$//')"
    else
        echo "FAIL $name"
        tail -40 "$log"
        failed=1
    fi
}
url=redis://127.0.0.1:6379/0
python=$work/python/venv/bin/python
suite redis-py redis-py '[0-9]+ passed' "$python" -m pytest -q --redis-url "$url" --redis-mod-url "$url" \
    tests/test_lock.py tests/test_asyncio/test_lock.py
suite redlock-npm redlock-npm '[0-9]+ passing' npx mocha --exit test.js
suite redlock-py redlock-py '[0-9]+ passed' env PYTHONPATH=. "$python" -m pytest -q tests
suite node-redis programs '[0-9]+ passed' node node-redis.js
suite manual . '[0-9]+ passed' python3 -B "$PWD/tests/lock_server_clients/manual/run.py" "$work"
suite outages . '[0-9]+ passed' python3 -B "$PWD/tests/lock_server_clients/manual/outages.py" "$work" group
suite cluster-outages . '[0-9]+ passed' python3 -B "$PWD/tests/lock_server_clients/manual/outages.py" "$work" cluster
suite repeats . '[0-9]+ passed' python3 -B "$PWD/tests/lock_server_clients/manual/repeats.py" "$work"
suite lost-replies . '[0-9]+ passed' python3 -B "$PWD/tests/lock_server_clients/libraries/lost_replies.py" "$work"
suite large . '[0-9]+ passed' python3 -B "$PWD/tests/lock_server_clients/libraries/large.py" "$work" server group
suite failovers . '[0-9]+ passed' python3 -B "$PWD/tests/lock_server_clients/libraries/failovers.py" "$work"
suite histories programs 'operations' bash history/run.sh "$python" 5
# Most of their time is spent asleep.
suite redis-lock redis-lock '[0-9]+ passed' env PYTHONPATH=src:tests "PATH=$work/redis-lock/bin:$PATH" \
    "$python" -m pytest -q -p no:asyncio -n 8 tests/test_redis_lock.py
kill -TERM "$server"
wait "$server" || { echo 'FAIL the server has not ended as it should'; failed=1; }
exit "$failed"
