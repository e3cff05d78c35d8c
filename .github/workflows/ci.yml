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
  check:
    name: .ci/${{ matrix.script }}
    strategy:
      fail-fast: false
      matrix:
        # Each change runs `.ci/run`. `.ci/long` runs once a week, and on request.
        script: ${{ fromJSON(contains(fromJSON('["schedule", "workflow_dispatch"]'), github.event_name) && '["run", "long"]' || '["run"]') }}
    runs-on: ubuntu-latest
    timeout-minutes: 240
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
      - run: bash .ci/${{ matrix.script }}
