# Where the compose files get stele's image if Docker does not have it yet. The default image `stele`
# is built from this clone. An image named by STELE_IMAGE is pulled, and built if the pull fails.
#
# BUILD_IMAGE, GO_IMAGE and RUNTIME_IMAGE override the Dockerfile's base images. These files are for
# trying and testing, so they build the quick profile. STELE_PROFILE=release builds what `docker build` does.
services:
  # For one service of a project. Several builds of one tag can fail with "already exists".
  build:
    extends:
      service: reuse
    build:
      context: ../..
      dockerfile: docker/Dockerfile
      args:
        BUILD_IMAGE: ${BUILD_IMAGE:-rust:1.94-bookworm}
        GO_IMAGE: ${GO_IMAGE:-golang:1.26-bookworm}
        RUNTIME_IMAGE: ${RUNTIME_IMAGE:-debian:bookworm-slim}
        STELE_PROFILE: ${STELE_PROFILE:-quick}
        # Passed on from your shell.
        STELE_JOBS:
        STELE_MEMORY_CHECK:

  # For the other services.
  reuse:
    extends:
      # This means ${STELE_IMAGE:+named/}pull.yaml, which Compose 1 (Debian 12) refuses. Compose 1
      # reads a default value as plain text, and each `x/..` drops a part of that text. So it always
      # gets named/pull.yaml, which is fine because it never pulls an image that it can build.
      file: ${STELE_UNSET:-${STELE_IMAGE:+x/../named/}x}/../pull.yaml
      service: pull
