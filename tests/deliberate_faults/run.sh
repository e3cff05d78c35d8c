#!/usr/bin/env bash
# Breaks one invariant after another, as the patches beside this file say, and runs the test that each of them
# names: it has to pass before, and to fail after.
# Usage: tests/deliberate_faults/run.sh [REGEX]     only the patches whose name matches
#        tests/deliberate_faults/run.sh --apply-only     only checks that the patches apply
#
# All patches are in one build, so that it takes as long as one: each break is there if TENURE_BROKEN is the name of its
# patch (`crate::is_broken`). A patch that no longer applies is a failure too: make it anew. What breaks by it, and what
# notices, is said in its first lines. The tree is copied; nothing here is touched. What it depends on is built for both.
set -euo pipefail
cd "$(dirname "$0")/../.."
export TENURE_TEST_FULL=1 CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}"
log="$CARGO_TARGET_DIR/deliberate_faults/log"
tree="$CARGO_TARGET_DIR/deliberate_faults/tree"
cargo_test=(cargo test --quiet --profile dev -p tenure -p tenure-simulator --features node)
# A broken test may wait for ever.
LIMIT="${LIMIT:-120}"

rm -rf "$tree"
# While the copy is there, cargo takes its build for that of the checkout, whatever changes here.
trap 'rm -rf "$tree"' EXIT
mkdir -p "$tree"
git ls-files -z --cached --others --exclude-standard | xargs -0 cp --parents -t "$tree"
patches=$(find tests/deliberate_faults -name '*.patch' | sort)
for patch in $patches; do
    # With fuzz, a patch whose lines have changed may land in another function.
    if ! patch --quiet --fuzz=0 --strip=1 --directory="$tree" <"$patch" >"$log" 2>&1; then
        echo "FAIL $(basename "$patch" .patch) does not apply"
        exit 1
    fi
done
[ "${1:-}" != --apply-only ] || exit 0
cat >>"$tree/src/lib.rs" <<'END'

/// Whether this run breaks the invariant as that patch says.
pub(crate) fn is_broken(patch: &str) -> bool {
    static BROKEN: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();
    let broken = BROKEN.get_or_init(|| std::env::var("TENURE_BROKEN").ok());
    broken.as_deref() == Some(patch)
}
END

covered=$(head -qn1 $patches | sed -n 's/^\(I[0-9]*\) .*/\1/p' | sort -uV | tr '\n' ' ')
patches=$(grep -E "${1:-.}" <<<"$patches")
tests=$(sed -n 's/^Noticed by: //p' $patches | sort -u)
# Of "--test NAME case" or "--lib case", all but the case.
targets=$(sed 's/ [^ ]*$//' <<<"$tests" | sort -u | tr '\n' ' ')
# shellcheck disable=SC2086
if ! (cd "$tree" && "${cargo_test[@]}" --no-run $targets) >"$log" 2>&1; then
    echo 'FAIL the patches do not build'
    tail -20 "$log"
    exit 1
fi

run() { # the words after "Noticed by:"
    # shellcheck disable=SC2086
    set -- $1
    local words=("$@")
    local last=$((${#words[@]} - 1))
    (
        cd "$tree"
        if [[ ${words[last]} == remote_callers_* ]]; then
            export TENURE_TEST_SEEDS=200
            LIMIT=$((LIMIT * 5))
        fi
        timeout "$LIMIT" "${cargo_test[@]}" "${words[@]:0:last}" -- --exact "${words[last]}" >"$log" 2>&1 || exit 1
        grep -q '1 passed' "$log" || exit 102
    )
}

while read -r test; do
    status=0
    run "$test" || status=$?
    if [ "$status" != 0 ]; then
        echo "FAIL $test does not pass as it is, or is not there ($status)"
        tail -20 "$log"
        exit 1
    fi
done <<<"$tests"

surprises=0
for patch in $patches; do
    name=$(basename "$patch" .patch)
    what=$(sed -n 's/^Broken: \(.*\)\.$/\1/p' "$patch")
    test=$(sed -n 's/^Noticed by: //p' "$patch")
    if TENURE_BROKEN="$name" run "$test"; then
        echo "FAIL $name: $what; NOT noticed by $test"
        surprises=1
    else
        echo "PASS $name: $what; noticed by $test$(sed -n 's/^\(seed [0-9]*\) fails.*/, at \1/p' "$log")"
    fi
done
echo "Invariants that have a patch: $covered"
if [ "$covered" != "I1 I2 I3 I4 I5 I6 I7 I8 I9 I10 I11 " ]; then
    echo 'FAIL some invariant is broken by no patch'
    surprises=1
fi
exit "$surprises"
