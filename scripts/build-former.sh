#!/usr/bin/env bash
# Builds the former release from git's history, once, and prints the path of its binary.
#
#   scripts/build-former.sh TARGET_DIRECTORY
#
# The build uses the same directory, profile and features as `make test`, so that it shares the
# compiled dependencies.
set -euo pipefail
# After a release, set this to its commit.
FORMER=931e005776026519c4ce0f2f5f44d992479b5db0

target=$(realpath -m "${1:?the target directory}")
cd "$(dirname "${BASH_SOURCE[0]}")/.."
binary=$target/former/stele-${FORMER:0:7}
if [[ -x $binary ]]; then
    echo "$binary"
    exit
fi
if ! git cat-file -e "$FORMER^{commit}" 2>/dev/null; then
    echo "The former release, commit ${FORMER:0:7}, is not in this copy's git history. In a shallow clone," \
        "run 'git fetch --unshallow'. Or set STELE_FORMER_BINARY to a binary of that release." >&2
    exit 1
fi

echo "Building $binary" >&2
source=$target/former/source
rm -rf "$source"
mkdir -p "$source"
git archive "$FORMER" | tar --extract --touch --directory "$source"
# With the same names, cargo would mix up the outputs of this package and of the current one.
sed -i 's/^name = "stele"$/name = "stele-former"/' "$source"/Cargo.{toml,lock}
sed -i 's/^\[lib\]$/&\nname = "stele"/' "$source/Cargo.toml"
# Only a build with a test enables the features of the dev-dependencies, as `make test` does.
touch "$source/tests/empty.rs"
STELE_GIT_SHA=${FORMER:0:7} scripts/cargo.sh build --manifest-path "$source/Cargo.toml" --target-dir "$target" \
    --profile quick --locked --features failpoints --config profile.quick.package.stele-former.opt-level=0 \
    --bin stele-former --test empty >&2
mv "$target/quick/stele-former" "$binary"
rm -rf "$source"
echo "$binary"
