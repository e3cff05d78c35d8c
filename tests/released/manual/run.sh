#!/usr/bin/env bash
# Builds the examples of the manual of 0.4.0 with today's library, and runs those in `run`. ../README.md has the rules.
# Usage: bash tests/released/manual/run.sh [OPTION...]     options of `cargo test`; by default `--all-features`
#
# The patches in `steps` are applied to a copy first. All examples become modules of one program, so it is linked once.
set -euo pipefail
shopt -s nullglob
here=$(cd "$(dirname "$0")" && pwd)
cd "$here/../../.."
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

# The libraries that the tests of features use.
[ $# -gt 0 ] || set -- --all-features
cargo test --test released --no-run --message-format json-render-diagnostics "$@" >"$scratch/built"
libraries=()
for crate in fastrand parking_lot rusqlite tempfile tenure tokio; do
    library=$(grep -o "[^\"]*/lib$crate-[0-9a-f]*\.rlib" "$scratch/built" | tail -n 1)
    libraries+=(--extern "$crate=$library")
done
outputs=("${library%/*/*/out/*}"/*/*/out)

cp -r "$here"/{run,no_run} "$scratch"
cd "$scratch"
for step in "$here"/steps/*.patch; do
    echo "-- upgrade step: $(head -n 1 "$step")"
    patch --strip 1 --fuzz 0 --forward --no-backup-if-mismatch <"$step"
done

# A variable chooses the example, since one of them starts itself again with arguments of its own.
arms=
for file in {run,no_run}/*.rs; do
    name=$(basename "$file" .rs)
    echo 'pub fn start() -> std::process::ExitCode { std::process::Termination::report(main()) }' >>"$file"
    echo "#[path = \"$file\"] mod $name;" >>main.rs
    arms+="\"$name\" => $name::start(),"
done
echo "fn main() -> std::process::ExitCode { match &*std::env::var(\"EXAMPLE\").unwrap() { $arms _ => panic!() } }" >>main.rs
rustc --edition 2024 --cap-lints allow --cfg 'feature="etcd"' --cfg 'feature="postgres"' \
    "${outputs[@]/#/-Ldependency=}" "${libraries[@]}" main.rs

failed=0
for file in run/*.rs; do
    name=$(basename "$file" .rs)
    if EXAMPLE=$name timeout 300 ./main </dev/null >said 2>&1; then
        echo "example $name ... ok"
    else
        cat said
        echo "test of the example $name ... FAILED"
        failed=1
    fi
done
exit $failed
