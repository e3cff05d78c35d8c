#!/usr/bin/env bash
# Builds old.rs with the library of 62ec134f. Then tests/data/both_programs.rs stops that program while it holds locks, and
# carries on with today's library.
# Usage: bash tests/released/both/run.sh [OPTION...]     options of `cargo test`; by default `--all-features`
#
# The old library is built once, in OLD_BUILD. That is target/62ec134f by default. The clone needs that commit.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
cd "$here/../../.."
[ $# -gt 0 ] || set -- --all-features
old=${OLD_BUILD:-$PWD/target/62ec134f}

# The files get the time of the commit, so a second run builds nothing.
mkdir -p "$old/source"
git archive 62ec134f | tar -x -C "$old/source"
(cd "$old/source" && CARGO_INCREMENTAL=0 cargo build --locked --package tenure --lib --features network --target-dir "$old/target")
outputs=("$old"/target/debug/build/*/*/out)
rustc --edition 2024 "${outputs[@]/#/-Ldependency=}" --extern "tenure=$old/target/debug/libtenure.rlib" \
    -o "$old/old" "$here/old.rs"

TENURE_OLD_PROGRAM=$old/old cargo test --test data "$@" -- --ignored both_programs
