#!/usr/bin/env bash
# Clients of two libraries compete for the same locks on port 6379, and their answers are checked.
# Usage: bash run.sh PYTHON SECONDS
set -euo pipefail
here=$(dirname "$0")
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT
clients=()
for number in 1 2; do
    "$1" "$here/take.py" "$2" "$out/python-$number" &
    clients+=($!)
done
node "$here/take.js" "$2" "$out/node" &
clients+=($!)
for client in "${clients[@]}"; do
    wait "$client"
done
"$1" "$here/check.py" "$out"/*
