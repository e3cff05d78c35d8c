#!/usr/bin/env bash
# The lock tests of Redis clients, unchanged and from their packages, against `tenure serve`. Prints the counts of each
# suite, and fails if a test does.
# Usage: bash tests/clients/run.sh [SUITE...]     redis-py, redlock-npm, redlock-py, redis-lock, ioredis,
#                                                node-redis, rslock, php, ruby, histories; all without a name
#
# TENURE_BIN is the program; without it, a debug build. Some of the suites go to port 6379 of this machine. So the server
# and they run in a network of their own, apart from a Redis that may be here; where that is not allowed, the port has to
# be free.
# The packages stay in target/clients.
set -euo pipefail
cd "$(dirname "$0")/../.."

if [ -z "${TENURE_CLIENTS_APART:-}" ]; then
    work="${CARGO_TARGET_DIR:-$PWD/target}/clients"
    mkdir -p "$work"
    if [ -z "${TENURE_BIN:-}" ]; then
        cargo build --quiet --features serve --bin tenure
        TENURE_BIN="${CARGO_TARGET_DIR:-$PWD/target}/debug/tenure"
    fi
    # Later builds may put another program in its place.
    cp "$TENURE_BIN" "$work/tenure"
    bash .ci/need ip node npm php-redis python3-venv ruby-redis

    unpack() { # directory archive
        rm -rf "$work/$1"
        mkdir "$work/$1"
        tar -xzf "$work"/$2 -C "$work/$1" --strip-components=1
    }
    if [ ! -e "$work/redlock-py/tests" ]; then
        python3 -m venv "$work/python"
        "$work/python/bin/pip" install --quiet redis==8.1.0 'pytest==9.*' 'pytest-asyncio==1.*'
        "$work/python/bin/pip" download --quiet --no-deps --no-binary :all: --dest "$work" redis==8.1.0 redlock-py==1.0.8
        unpack redis-py 'redis-8.1.0.tar.gz'
        unpack redlock-py 'redlock*py-1.0.8.tar.gz'
    fi
    if [ ! -e "$work/redis-lock/pytest.ini" ]; then
        "$work/python/bin/pip" install --quiet 'process-tests==3.*' 'gevent==26.*' 'eventlet==0.41.*' 'pytest-xdist==3.*'
        "$work/python/bin/pip" download --quiet --no-deps --no-binary :all: --dest "$work" python-redis-lock==4.0.1
        unpack redis-lock 'python*redis*lock-4.0.1.tar.gz'
        # Its tests start servers of their own, by this name.
        mkdir -p "$work/redis-lock/bin"
        cat >"$work/redis-lock/bin/redis-server" <<'END'
#!/usr/bin/env bash
while [ $# -gt 1 ]; do
    case $1 in
    --dir) data=$2 ;;
    --unixsocket) socket=$2 ;;
    esac
    shift 2
done
exec "$TENURE_CLIENTS_APART/tenure" serve --listen 127.0.0.1:0 --data "$data/locks" --unix-socket "$socket"
END
        chmod +x "$work/redis-lock/bin/redis-server"
    fi
    if [ ! -e "$work/redlock-npm/node_modules/.bin/mocha" ]; then
        (cd "$work" && npm pack --silent redlock@4.2.0 >/dev/null)
        unpack redlock-npm redlock-4.2.0.tgz
        (
            cd "$work/redlock-npm"
            # They measure and report what the tests cover.
            npm pkg delete devDependencies.istanbul devDependencies.coveralls
            npm install --silent --no-audit --no-fund
        )
    fi
    if [ ! -e "$work/programs/node_modules/redis" ]; then
        rm -rf "$work/programs"
        mkdir "$work/programs"
        (cd "$work/programs" && npm install --silent --no-audit --no-fund ioredis@5 redis@6)
    fi
    cp -r tests/clients/programs/* tests/clients/history "$work/programs"
    cp -r tests/clients/rslock "$work"
    cargo build --quiet --manifest-path "$work/rslock/Cargo.toml" --target-dir "$work/rslock"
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
"$work/tenure" serve --listen 127.0.0.1:6379 --data "$data" >"$work/server.log" 2>&1 &
server=$!
trap 'kill $server 2>/dev/null || true; rm -rf "$data"' EXIT
for _ in $(seq 100); do
    grep -q listening "$work/server.log" && break
    sleep 0.05
done

failed=0
suite() { # name directory pattern-of-the-count command...
    local name=$1 directory=$2 count=$3 log="$work/$1.log"
    shift 3
    [ "${#chosen[@]}" = 0 ] || [[ " ${chosen[*]} " = *" $name "* ]] || return 0
    if (cd "$work/$directory" && timeout 300 "$@") >"$log" 2>&1 && grep -qE "$count" "$log"; then
        echo "PASS $name: $(grep -E "$count" "$log" | tail -1 | sed 's/^[ =]*//; s/[ =]*$//')"
    else
        echo "FAIL $name"
        tail -40 "$log"
        failed=1
    fi
}
chosen=("$@")
url=redis://127.0.0.1:6379/0
suite redis-py redis-py '[0-9]+ passed' "$work/python/bin/python" -m pytest -q --redis-url "$url" --redis-mod-url "$url" \
    tests/test_lock.py tests/test_asyncio/test_lock.py
suite redlock-npm redlock-npm '[0-9]+ passing' npx mocha --exit test.js
suite redlock-py redlock-py '[0-9]+ passed' env PYTHONPATH=. "$work/python/bin/python" -m pytest -q tests
suite ioredis programs '[0-9]+ passed' node ioredis.js
suite node-redis programs '[0-9]+ passed' node node-redis.js
suite rslock rslock/debug '[0-9]+ passed' ./rslock-client
suite php programs '[0-9]+ passed' php lock.php
suite ruby programs '[0-9]+ passed' ruby lock.rb
suite histories programs 'operations' bash history/run.sh "$work/python/bin/python" 5
# Most of their time is spent asleep.
suite redis-lock redis-lock '[0-9]+ passed' env PYTHONPATH=src:tests "PATH=$work/redis-lock/bin:$PATH" \
    "$work/python/bin/python" -m pytest -q -p no:asyncio -n 8 tests/test_redis_lock.py
kill -TERM "$server"
wait "$server" || { echo 'FAIL the server has not ended as it should'; failed=1; }
exit "$failed"
