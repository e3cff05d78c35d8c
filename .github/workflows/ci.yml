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
  # Each change runs `.ci/run` and three parts of `.ci/long`, each as a job of its own. Once a week and on request, all parts run.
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
              bash .ci/long --list | sed 's|^|.ci/long |'
            else
              printf '.ci/long %s\n' budgets seeds upgrade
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
    # Each is sized for at most an hour.
    timeout-minutes: 90
    container:
      # The compiler of the budgets in benches/instructions.txt, on Debian, as root.
      image: rust:1.100.1-bookworm
      # Tests make network namespaces and mount small volumes. `--init` reaps the processes that they kill.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # With another compiler than that of its record, `.ci/policy api` reads the sources of 0.4.0.
          fetch-depth: 0
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: bash ${{ matrix.command }}

  # The library, without the tests that need a server. `.ci/systems` compiles the same on any system.
  systems:
    name: ${{ matrix.system }}
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.100.1 --profile minimal --no-self-update
      - run: cargo +1.100.1 run --locked --features demo
      - run: cargo +1.100.1 test --locked --no-fail-fast --features histograms,metrics,retry,tokio,tracing
