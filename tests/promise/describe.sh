#!/usr/bin/env bash
# Writes rustdoc's JSON for one library, with all its items: describe.sh FILE RUSTDOC_ARGUMENTS...
set -euo pipefail
file=${1:?the file to write}
shift
# The format is unstable. Cargo must not see this variable, or it would rebuild dependencies.
RUSTC_BOOTSTRAP=1 rustdoc -Z unstable-options --output-format json --document-hidden-items \
    --document-private-items --crate-type lib --cap-lints allow --out-dir - "$@" >"$file.partial"
mv "$file.partial" "$file"
