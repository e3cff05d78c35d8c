#!/bin/bash
# rules.sh -- each rule that src/table/rules.rs defines is cited at a step of the code, and each cited rule is defined.
# A rule is defined by a line that starts with "//! - **`NAME`.**". It is cited as "rule `kill`", or in a list, as
# "rules `grant`, `kill` and `copy`".  Tests, models and rules.rs itself may cite only defined rules, but are no steps.
# One line for what is amiss; nonzero exit then.
# shellcheck disable=SC2016  # The backticks are text.
here=$(cd "$(dirname "$0")" && pwd); src=${SRC:-$here/../../src}
defined=$(sed -n 's/^\/\/! - \*\*`\([a-z-]*\)`\.\*\*.*/\1/p' "${RULES:-$src/table/rules.rs}" | sort -u)
# The names that the files on standard input cite. A citation may go on in the next line, so lines are joined.
citations() {
  xargs -0 cat | sed -E 's,^ *(//[/!]?)? *,,' | tr '\n' ' ' |
    grep -oE '\b[Rr]ule `[a-z-]+`|\b[Rr]ules `[a-z-]+`((,| and) `[a-z-]+`)*' | grep -oE '`[a-z-]+`' | tr -d '`' | sort -u
}
core=("$src"/{engine,queue,routing,table,wheel}{,.rs})
steps=$(find "${core[@]}" -name '*.rs' ! -path "$src/table/rules.rs" ! -path "$src/*_models*" ! -path "$src/*/tests/*" \
  ! -name '*tests.rs' ! -name models.rs -print0 | citations)
cited=$(find "${core[@]}" "$here"/{core.pml,run.sh,README.md} -type f -print0 | citations)
bad=0
for rule in $(comm -23 <(echo "$defined") <(echo "$steps")); do echo "FAIL rule $rule stands nowhere in the code"; bad=1; done
for rule in $(comm -13 <(echo "$defined") <(echo "$cited")); do echo "FAIL rule $rule is cited and not defined"; bad=1; done
[ -n "$defined" ] || { echo "FAIL no rules are defined"; bad=1; }
[ "$bad" = 0 ] && echo "PASS rules: $(echo "$defined" | wc -l) are defined and stand in the code"
exit "$bad"
