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
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          # `make upgrade` builds the former release from the history.
          fetch-depth: 0
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/stele
            ~/.cargo/registry
          key: ci-${{ hashFiles('Cargo.lock', 'scripts/build-rocksdb.sh') }}
          restore-keys: ci-
      - name: Allow user namespaces, which Chromium and the test of a full disk need
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run
