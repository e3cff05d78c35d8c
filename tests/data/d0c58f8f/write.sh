#!/usr/bin/env bash
# Writes the fixtures in this directory. Commit d0c58f8f has stored them, so run it in a work tree of that commit:
#
#     git worktree add ../d0c58f8f d0c58f8f
#     bash tests/data/d0c58f8f/write.sh ../d0c58f8f
#
# It reuses the programs that wrote the data of earlier releases, so that the same tests can open both.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
cd "${1:?name a work tree of d0c58f8f}"

mkdir -p examples/write
cp "$here/write.rs" examples/write/main.rs
sed '\|^//!|d; /^fn main/,/^}/d' "$here/../8bd0bbba/write.rs" >examples/write/8bd0bbba.rs

# Only the lock server, on other ports. New are the tokens from the clock, and the record of a script's message.
# A node without a leader disconnects its clients, so they connect again after the election.
sed -e '/^#\[path/d; s/^mod servers;/use tenure_test_support::servers;/' \
    -e '/^    checkpoint()?;/,/^    stores()?;/d' \
    -e 's/:1475/:1477/g; s/:1476/:1478/g' \
    -e '/wait_for("TENURE.GROUP/i thread::sleep(20 * SECOND); for (node, server) in &mut nodes {\
        server.client = redis::Client::open(format!("redis://{}", PEERS[*node]))?.get_connection()?; }' \
    -e 's/--data server/& --clock-tokens/' \
    -e "/\"DEL passed-on\",/a \"EVAL return(redis.call('PUBLISH','freed',KEYS[1])) 1 passed-on\"," \
    "$here/../475c954/write.rs" >examples/write_server.rs

cargo build --all-features --bin tenure --example write --example write_server
target/debug/examples/write written
target/debug/examples/write_server written target/debug/tenure
