# The tag vX.Y.Z publishes archives, Debian packages and the image for amd64 and arm64.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  IMAGE: ghcr.io/${{ github.repository }}

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  advisories:
    uses: ./.github/workflows/advisories.yml

  # Each architecture has its own machine, so that its tests and its image need no emulation.
  build:
    needs: [ci, advisories]
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-22.04 }
          - { arch: arm64, runner: ubuntu-22.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    permissions:
      contents: read
      packages: write
    outputs:
      tag: ${{ steps.version.outputs.tag }}
    steps:
      - uses: actions/checkout@v5
      - name: The tag is the version in Cargo.toml
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: mamba-org/setup-micromamba@v2
      - run: make dist-test etcd ARCHITECTURES=${{ matrix.arch }}
      # CI tests a quicker build, so the main checks run again on the one that users get.
      - run: make crash differential STELE_BINARY="$PWD/target/portable/${{ matrix.arch }}/stele"
      - run: sudo STELE_REFERENCE_ETCD=target/reference/etcd tests/package/debian.sh target/dist/*.deb
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          path: target/dist/stele*
      - id: version
        name: The image's tag begins with etcd's version, for kubeadm
        run: |
          etcd=$(target/portable/${{ matrix.arch }}/stele --version | sed -n 's/^etcd Version: //p')
          echo "tag=${etcd}_stele${GITHUB_REF_NAME#v}" >>"$GITHUB_OUTPUT"
      - uses: docker/setup-buildx-action@v3
      - uses: docker/login-action@v3
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - env:
          ARCH: ${{ matrix.arch }}
          TAG: ${{ steps.version.outputs.tag }}
        run: >
          docker buildx bake --file docker/bake.hcl --push
          --set "stele.platform=linux/$ARCH"
          --set "stele.tags=$IMAGE:$TAG-$ARCH"
          --set "stele.args.STELE_GIT_SHA=${GITHUB_SHA:0:7}"

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          merge-multiple: true
      - uses: docker/login-action@v3
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
          TAG: ${{ needs.build.outputs.tag }}
          IS_PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: |
          tags=(--tag "$IMAGE:$TAG")
          [[ $IS_PRERELEASE == true ]] || tags+=(--tag "$IMAGE:latest")
          docker buildx imagetools create "${tags[@]}" "$IMAGE:$TAG"-{amd64,arm64}
          sha256sum stele* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$IS_PRERELEASE" \
              --notes "Image: \`$IMAGE:$TAG\`. CHANGELOG.md lists the changes." stele* SHA256SUMS
