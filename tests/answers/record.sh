#!/usr/bin/env bash
# Builds releases from the git history, and records their answers to the programs in this directory.
# Usage: bash tests/answers/record.sh [--check] [COMMIT...]
# With --check it changes no file, and fails unless the recorded answers are current.
set -euo pipefail
cd "$(dirname "$0")/../.."

checks=false
if [[ ${1:-} == --check ]]; then
    checks=true
    shift
fi
(($#)) || set -- 8bd0bbba d0c58f8f

for commit; do
    work=${CARGO_TARGET_DIR:-target}/answers/$commit
    mkdir -p "$work/source"
    git archive "$commit" | tar -x -C "$work/source"
    CARGO_INCREMENTAL=0 cargo build --quiet --locked --lib \
        --manifest-path "$work/source/Cargo.toml" --target-dir "$work"
    rustc --edition 2024 --cfg "release=\"$commit\"" tests/answers/record.rs -o "$work/record" \
        --extern tenure="$work/debug/libtenure.rlib" -L "$work/debug/deps"
    "$work/record" >"$work/answers.txt"
    if ! $checks; then
        cp "$work/answers.txt" "tests/answers/$commit.txt"
    elif ! cmp "$work/answers.txt" "tests/answers/$commit.txt"; then
        echo "The answers of $commit are outdated. Run: bash tests/answers/record.sh" >&2
        exit 1
    fi
done
