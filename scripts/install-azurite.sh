#!/usr/bin/env bash
# Prints the path of the Azure server for the archive's tests: STELE_AZURITE, or else `azurite-blob`
# of Microsoft's emulator, which npm installs below the target directory.
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
source "$repository/scripts/apt.sh"
# Azurite 3.37 needs Node 22, which Debian 12 lacks.
AZURITE_VERSION=3.35.0
# The date pins Azurite's dependencies too.
PUBLISHED_BEFORE=2025-08-15
installed=${CARGO_TARGET_DIR:-$repository/target}/azurite/$AZURITE_VERSION
azurite=${STELE_AZURITE:-$installed/node_modules/.bin/azurite-blob}

if [[ -z ${STELE_AZURITE:-} ]]; then
    command -v npm >/dev/null || install_packages nodejs npm
    [[ -x $azurite ]] || npm install --loglevel error --ignore-scripts --no-audit --no-fund \
        --prefix "$installed" --before "$PUBLISHED_BEFORE" "azurite@$AZURITE_VERSION" >&2
fi
[[ -x $azurite ]] || { echo "install-azurite.sh: there is no Azurite at $azurite" >&2 && exit 1; }
echo "$azurite"
