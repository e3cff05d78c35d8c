name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # Each change runs `.ci/run`. Once a week and on request, each step of `.ci/long` runs too, as a job of its own.
  commands:
    runs-on: ubuntu-latest
    outputs:
      list: ${{ steps.list.outputs.list }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        shell: bash
        run: |
          {
            echo .ci/run
            if [[ $GITHUB_EVENT_NAME == schedule || $GITHUB_EVENT_NAME == workflow_dispatch ]]; then
              # `mutants` has no bound on its time, and a hosted job has six hours.
              bash .ci/long --list | sed '/^mutants$/d; s|^|.ci/long |'
            fi
          } | jq --raw-input --slurp --raw-output '"list=" + (split("\n")[:-1] | tojson)' >>"$GITHUB_OUTPUT"

  check:
    name: ${{ matrix.command }}
    needs: commands
    strategy:
      fail-fast: false
      matrix:
        command: ${{ fromJSON(needs.commands.outputs.list) }}
    runs-on: ubuntu-latest
    # `.ci/run` takes under an hour.
    timeout-minutes: ${{ matrix.command == '.ci/run' && 90 || 360 }}
    container:
      # The compiler of the budgets in benches/instructions.txt, on Debian, as root.
      image: rust:1.95.0-bookworm
      # Tests make network namespaces and mount small volumes. `--init` reaps the processes that they kill.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # The checks of compatibility build the released commits.
          fetch-depth: 0
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: bash ${{ matrix.command }}
