#!/usr/bin/env bash
# Runs `tenure serve` with default settings under faults, and checks that no acknowledged lock gets a second holder.
#
#   bash tests/lock_server_faults/run.sh                     every fault in every mode
#   bash tests/lock_server_faults/run.sh NAME...             some of them: a mode, a fault, or MODE/FAULT
#   bash tests/lock_server_faults/run.sh list                the faults and their modes
#   bash tests/lock_server_faults/run.sh quick               a short selection
#   bash tests/lock_server_faults/run.sh kills [MODE...]     many kills under load, of one server and of a group
#   bash tests/lock_server_faults/run.sh early               a build that replies before its commit, which the checks must catch
#   bash tests/lock_server_faults/run.sh bench [PART...]     speed beside Redis and etcd: server, scripts, group, failover, million;
#                                                 or one row of failover: failover/healthy, failover/syncs-350ms,
#                                                 failover/syncs-1s, failover/round-trips-120ms, failover/round-trips-300ms,
#                                                 failover/hand-over, failover/crowded-hand-over
#
#   TENURE_BIN             the program; without it, a release build
#   TENURE_EARLY_BIN       the program of `early`; without it, a build with reply-before-commit.patch
#   TENURE_KILLS           kills in each mode (1000)
#   TENURE_CLUSTER_JOBS    scenarios at a time (3; 6 for `kills`)
#   TENURE_CLUSTER_KEEP    if set, the logs and histories of scenarios that pass are kept too
#   TENURE_BENCH_ROUNDS    runs of each measurement (5)
#   TENURE_BENCH_PERCENT   the size of each run (100)
#   TMPDIR                 chooses the disk
#
# Needs root, for namespaces, and Go 1.27 or later.
set -euo pipefail
cd "$(dirname "$0")/../.."
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"
PATH="$PATH$(printf ':%s' /usr/sbin /usr/lib/postgresql/*/bin)"

build() { # cargo's options...
    bash .ci/need protoc libprotobuf-dev
    cargo build --quiet --features cluster --bin tenure "$@"
}

# In a target directory of its own, so that the broken program never takes the place of the real one.
build_early() {
    local target tree
    target=$(realpath -m "$CARGO_TARGET_DIR/early")
    tree="$target/tree"
    bash .ci/need patch
    rm -rf "$tree"
    mkdir -p "$tree"
    git ls-files -z --cached --others --exclude-standard | xargs -0 cp --parents -t "$tree"
    patch --quiet --strip=1 --directory="$tree" <tests/lock_server_faults/reply-before-commit.patch
    build --manifest-path "$tree/Cargo.toml" --target-dir "$target"
    TENURE_EARLY_BIN="$target/debug/tenure"
}

program=faults
tools=(etcd gcc go ip nft redis-server)
case ${1:-} in
list)
    bash .ci/need go
    exec go -C tests/lock_server_faults run ./faults list
    ;;
early)
    [ -n "${TENURE_EARLY_BIN:-}" ] || build_early
    TENURE_BIN=$TENURE_EARLY_BIN
    ;;
bench)
    program=bench
    tools+=(redis-benchmark)
    shift
    ;;
quick | kills) ;;
*) tools+=(postgres) ;;
esac
bash .ci/need "${tools[@]}"
if [ -z "${TENURE_BIN:-}" ]; then
    build --release
    TENURE_BIN="$CARGO_TARGET_DIR/release/tenure"
fi

# PostgreSQL's user must be able to load the shim. The program is copied, so that a build meanwhile does not change it.
bin=$(mktemp -d)
trap 'rm -rf "$bin"' EXIT
chmod 755 "$bin"
cp "$TENURE_BIN" "$bin/tenure"
gcc -O2 -Wall -Wextra -shared -fPIC -o "$bin/shim.so" tests/lock_server_faults/shim/shim.c
go -C "tests/lock_server_faults/$program" build -o "$bin"
if [ $program = faults ] && ! output=$(go -C tests/lock_server_faults test ./history ./lab 2>&1); then
    echo "$output"
    exit 1
fi
TENURE_BIN="$bin/tenure" "$bin/$program" "$@"
