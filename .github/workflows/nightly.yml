name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  simulation:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          # The tests build earlier releases from their commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/set-up
      # New seeds each night, even without a new commit.
      - run: labs/simulation/run 3600 "$(date +%Y%m%d)000000"

  labs:
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    strategy:
      fail-fast: false
      matrix:
        # What `labs/run rest` has, in parts that a runner finishes in time.
        labs:
          - mutations
          - soak
          # It builds with the oldest Rust that Cargo.toml allows.
          - crates
          - fight releases clients omissions models fuzz tls years readme
          - nfs three-hosts standby ceph
          - package systemd turns benchmarks
          - release kubernetes install arm64 rebuild
    steps:
      - uses: actions/checkout@v6
        with:
          # The tests build earlier releases from their commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/set-up
      - run: xargs labs/run <<<"$LABS"
        env:
          LABS: ${{ matrix.labs }}
