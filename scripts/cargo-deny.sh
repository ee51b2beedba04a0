#!/usr/bin/env bash
# Runs cargo-deny. If it is missing from the given directory, first installs it from crates.io.
#
#   scripts/cargo-deny.sh DIRECTORY check ...
set -euo pipefail
DENY_VERSION=0.20.2
root=${1:?where cargo-deny is kept}
shift
deny=$root/bin/cargo-deny
if ! [[ -x $deny && $("$deny" --version) == "cargo-deny $DENY_VERSION" ]]; then
    # Use a separate target directory, since nothing is shared with the server. Build in debug mode:
    # optimising would take minutes and save only seconds per run.
    CARGO_TARGET_DIR=$root/build CARGO_PROFILE_DEV_DEBUG=false \
        cargo install --debug cargo-deny --version "$DENY_VERSION" --locked --root "$root"
    rm -rf "$root/build"
fi
exec "$deny" "$@"
