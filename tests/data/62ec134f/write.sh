#!/usr/bin/env bash
# Writes the fixtures in this directory. Commit 62ec134f has stored them, so run it in a work tree of that commit:
#
#     git worktree add ../62ec134f 62ec134f
#     bash tests/data/62ec134f/write.sh ../62ec134f
#
# It reuses the programs that wrote the data of earlier releases, so that the same tests can open all of it.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
cd "${1:?name a work tree of 62ec134f}"

mkdir -p examples/write
cp "$here/write.rs" examples/write/main.rs
without_main='\|^//!|d; /^#!/d; /^fn main/,/^}/d'
sed "$without_main" "$here/../8bd0bbba/write.rs" >examples/write/8bd0bbba.rs
# Journals have format 3, and `write.rs` adds holders.
sed -e "$without_main" -e 's/set_format(2)/set_format(3)/; s/snapshot()?), 2)/snapshot()?), 3)/' \
    -e 's/fn add_holders(/fn add_holders_of_0_3(/' "$here/../d0c58f8f/write.rs" >examples/write/d0c58f8f.rs

# Only the lock server, on other ports, with the record of a script's message.
# A node without a leader disconnects its clients, so they connect again after the election.
sed -e '/^#\[path/d; s/^mod servers;/use tenure_test_support::servers;/' \
    -e '/^    checkpoint()?;/,/^    stores()?;/d' \
    -e 's/:1475/:1479/g; s/:1476/:1480/g' \
    -e '/wait_for("TENURE.GROUP/i thread::sleep(20 * SECOND); for (node, server) in &mut nodes {\
        server.client = redis::Client::open(format!("redis://{}", PEERS[*node]))?.get_connection()?; }' \
    -e "/\"DEL passed-on\",/a \"EVAL return(redis.call('PUBLISH','freed',KEYS[1])) 1 passed-on\"," \
    "$here/../475c954/write.rs" >examples/write_server.rs

cargo build --all-features --bin tenure --example write --example write_server
target/debug/examples/write written
target/debug/examples/write_server written target/debug/tenure
