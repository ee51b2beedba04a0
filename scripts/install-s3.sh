#!/usr/bin/env bash
# Prints the path of the S3 server for the archive's tests: STELE_MINIO, or else conda-forge's build
# of MinIO, which micromamba or conda installs below the target directory. Debian has no package.
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
MINIO_VERSION=2025.01.20.14.49.07
installed=${CARGO_TARGET_DIR:-$repository/target}/minio/$MINIO_VERSION
minio=${STELE_MINIO:-$installed/bin/minio}

die() {
    echo "install-s3.sh: $*" >&2
    exit 1
}

if [[ -z ${STELE_MINIO:-} && ! -x $minio ]]; then
    installer=$(command -v micromamba || command -v conda) ||
        die "install micromamba, or set STELE_MINIO to the binary of MinIO"
    "$installer" create --quiet --yes --no-deps --prefix "$installed" --override-channels --channel conda-forge \
        "minio-server=$MINIO_VERSION" >&2
fi
[[ -x $minio ]] || die "there is no MinIO at $minio"
echo "$minio"
