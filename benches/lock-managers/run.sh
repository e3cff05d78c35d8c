#!/usr/bin/env bash
# Measures `tenure` beside the lock managers of Berkeley DB and RocksDB. Installs Debian's packages of both if they are missing.
# Usage: [PROFILE=dev] bash benches/lock-managers/run.sh [ARGUMENT...]     `--help` lists the arguments
set -euo pipefail
cd "$(dirname "$0")/../.."

bash .ci/need gcc libclang-dev libdb-dev librocksdb-dev
# Without these, the crate `rocksdb` compiles a RocksDB of its own.
export ROCKSDB_LIB_DIR="/usr/lib/$(uname -m)-linux-gnu" ROCKSDB_INCLUDE_DIR=/usr/include
exec cargo run --profile "${PROFILE:-release}" -p tenure-lock-managers --features libraries -- "$@"
