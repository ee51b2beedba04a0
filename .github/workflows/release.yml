# The tag vX.Y.Z publishes archives, Debian packages and both images for amd64 and arm64. A manual run
# builds and tests the same files, and publishes nothing. scripts/release.sh does the work.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

# Two runs for one tag must not upload at once.
concurrency: release-${{ github.event_name }}-${{ github.ref }}

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  advisories:
    uses: ./.github/workflows/advisories.yml

  # Each architecture has its own machine, so that its tests and its images need no emulation.
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # Without a cache, RocksDB and the crates are compiled twice: for the server, and for the tests.
    timeout-minutes: 180
    steps:
      # `stele --version` names the last commit of the product, which needs the history.
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: scripts/release.sh build artifacts
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: artifacts
          if-no-files-found: error
          overwrite: true

  publish:
    needs: [ci, advisories, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v7
        with:
          path: artifacts
          merge-multiple: true
      - run: scripts/release.sh publish artifacts
        env:
          REGISTRY: ghcr.io
          GH_TOKEN: ${{ github.token }}
