# Runs the tier "night" of .ci/steps.md with fresh seeds, in one job for each step.
name: Night

on:
  schedule:
    - cron: "43 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v5
      - id: list
        run: |
          names=$(python3 -B .ci/runner/main.py --list --tiers night)
          echo "steps=$names" >>"$GITHUB_OUTPUT"

  step:
    needs: list
    name: ${{ matrix.step }}
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    runs-on: ubuntu-24.04
    # The longest limit in the table, and the build of the server.
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          # Some steps build an earlier release from the history.
          fetch-depth: 0
      # The builds of ci.yml. These jobs save none, because all of them would compete for one key.
      - uses: actions/cache/restore@v5
        with:
          path: |
            ~/.cache/stele
            ~/.cargo/registry
          key: ci-${{ hashFiles('Cargo.lock', 'scripts/build-rocksdb.sh', '.github/actions/setup/action.yml') }}
          restore-keys: ci-
      - uses: ./.github/actions/setup
      # Many steps need root, for loop devices, namespaces or Docker.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run "$STEP"
        env:
          STEP: ${{ matrix.step }}
