#!/usr/bin/env bash
# Three nodes of `tenure serve` and the store that they share, each on a host of its own, while clients lock through them and hosts
# and links fail. Prints the figures of each fault, and fails if an update was lost or a claim was violated.
# Usage: bash tests/cluster/run.sh [FAULT...]     without a name, all; see faults.py
#
# TENURE_BIN is the program; without it, a release build. TENURE_CLUSTER_SECONDS is the length of each fault's run. The hosts are
# network namespaces, which need root.
set -euo pipefail
cd "$(dirname "$0")/../.."

if [ -z "${TENURE_BIN:-}" ]; then
    cargo build --quiet --release --features cli,cluster --bin tenure
    TENURE_BIN="${CARGO_TARGET_DIR:-$PWD/target}/release/tenure"
fi
bash .ci/need curl etcd faketime ip nft python3 redis-cli redis-server vde_switch wirefilter
exec python3 tests/cluster/faults.py "$(realpath "$TENURE_BIN")" "$@"
