name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    # Well above the time of a run without caches; see docs/internals/suites.md.
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
        with:
          # `make upgrade` builds the former release from the history.
          fetch-depth: 0
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/stele
            ~/.cargo/registry
          key: ci-${{ hashFiles('Cargo.lock', 'scripts/build-rocksdb.sh', '.github/actions/setup/action.yml') }}
          restore-keys: ci-
      - uses: ./.github/actions/setup
      - run: .ci/run
