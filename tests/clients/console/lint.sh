#!/usr/bin/env bash
# Type-checks the console's page. Also checks the formatting and lints of the page, its tests,
# the generated clients' probe in Node and their example in TypeScript.
#
#   tests/clients/console/lint.sh TOOLS [--write]
#
# The linters are installed below the folder TOOLS. With --write, the files are formatted.
set -euo pipefail
tools=$(realpath -m "${1:?the folder for the linters}")/console
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cd "$here/../../.."
source scripts/apt.sh
page=$PWD/src/api/web/console/page

command -v npm >/dev/null || install_packages nodejs npm
if ! cmp --silent "$here/package-lock.json" "$tools/installed"; then
    mkdir -p "$tools"
    cp "$here"/package*.json "$tools"
    (cd "$tools" && npm ci --silent --ignore-scripts --no-audit --no-fund && cp package-lock.json installed)
fi
PATH=$tools/node_modules/.bin:$PATH
tsc --noEmit --strict --allowJs --checkJs --target es2023 "$page"/scripts/*.js "$page"/scripts/*.d.ts
cd "$here"
biome check --error-on-warnings "${@:2}" "$page" ./*.js ../generated/probes/*.js \
    ../../../examples/generated-client/*.ts
