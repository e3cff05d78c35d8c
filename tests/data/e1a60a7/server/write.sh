#!/usr/bin/env bash
# Wrote the data directories beside it, which tests/serve/recovery.rs opens.
# Usage: bash write.sh PROGRAM        a build of commit e1a60a7 with the feature serve
set -euo pipefail
program=$(realpath "$1")
cd "$(dirname "$0")"

start() {
    "$program" serve --listen 127.0.0.1:17379 --data "$1" >/dev/null &
    until redis-cli -p 17379 PING >/dev/null 2>&1; do sleep 0.1; done
}
send() { printf '%s\n' "$@" | redis-cli -p 17379; }
stop() {
    kill "-$1" $!
    wait $! || true
}
fill() {
    send 'SET hour a NX PX 3600000' 'SET endless a NX' 'SET released a NX' 'DEL released' \
        'TENURE.LOCK shared a PX 3600000 SHARED' 'TENURE.LOCK shared b PX 3600000 SHARED' \
        'TENURE.LOCK pool a PX 3600000 PERMITS 2' 'SELECT 3' 'SET other a NX'
}

rm -rf terminated killed killed-early
start terminated
fill
stop TERM

# Before its first snapshot.
start killed-early
fill
stop KILL

# Two locks have changed hands since its snapshot.
cp -r terminated killed
start killed
send 'DEL hour' 'SET hour b NX PX 200' 'SET endless b'
stop KILL
