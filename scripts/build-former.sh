#!/usr/bin/env bash
# Builds the former release from git's history, once, and prints the path of its binary.
#
#   scripts/build-former.sh TARGET_DIRECTORY [COMMIT]
#
# COMMIT selects an older release than that of scripts/former.sh.
# The build uses the same directory, profile and features as `make test`, so that it shares the
# compiled dependencies.
set -euo pipefail
target=$(realpath -m "${1:?the target directory}")
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/former.sh
FORMER=${2:-$FORMER}
binary=$target/former/stele-${FORMER:0:7}
if [[ -x $binary ]]; then
    echo "$binary"
    exit
fi

echo "Building $binary" >&2
source=$target/former/source
unpack_former "$source"
# Only a build with a test enables the features of the dev-dependencies, as `make test` does.
touch "$source/tests/empty.rs"
STELE_GIT_SHA=${FORMER:0:7} scripts/cargo.sh build --manifest-path "$source/Cargo.toml" --target-dir "$target" \
    --profile quick --locked --features failpoints --config profile.quick.package.stele-former.opt-level=0 \
    --bin stele-former --test empty >&2
mv "$target/quick/stele-former" "$binary"
rm -rf "$source"
echo "$binary"
