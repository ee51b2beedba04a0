#!/usr/bin/env bash
# Compares the public Rust API with that of the former release: run.sh TARGET_DIRECTORY
set -euo pipefail
target=$(realpath -m "${1:?the target directory}")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source scripts/apt.sh
source scripts/former.sh
command -v python3 >/dev/null || install_packages python3

# describe PACKAGE_FOLDER PACKAGE FILE
describe() {
    rm -f "$3"
    STELE_API_FILE=$3 RUSTC_WORKSPACE_WRAPPER=$PWD/tests/promise/rustc.sh \
        scripts/cargo.sh test --manifest-path "$1/Cargo.toml" --target-dir "$target" \
        --profile quick --locked --features failpoints --config "profile.quick.package.$2.opt-level=0" --lib --no-run
}

folder=$target/promise
mkdir -p "$folder"
# Both descriptions must come from the same rustdoc, called in the same way.
tools=$(rustdoc --version | cat - tests/promise/*.sh | sha256sum)
former=$folder/${FORMER:0:7}-${tools:0:12}.json
if [[ ! -f $former ]]; then
    unpack_former "$folder/source"
    describe "$folder/source" stele-former "$former"
    rm -rf "$folder/source"
fi
describe . stele "$folder/current.json"
python3 -B tests/promise/main.py "$former" "$folder/current.json"
