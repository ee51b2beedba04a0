#!/usr/bin/env bash
# Cargo's wrapper of rustc. Instead of compiling the library, it describes it in STELE_API_FILE.
# `cargo rustdoc` would first check all dependencies again; this way uses those of `make test`.
set -euo pipefail
[[ " $* " == *" --crate-name stele "* ]] || exec "$@"
kept=()
while shift && (($# > 0)); do
    case $1 in
    --crate-name | --cfg | --extern | -L) kept+=("$1" "$2") ;;
    --edition=* | *.rs) kept+=("$1") ;;
    esac
done
exec "$(dirname "${BASH_SOURCE[0]}")/describe.sh" "$STELE_API_FILE" "${kept[@]}"
