#!/usr/bin/env bash
# A wrapper of rustc that adds libFuzzer's coverage counters. The harness needs them too, because
# generic code such as the HTTP/2 session is compiled there. The build script must not have them.
set -euo pipefail
if [[ ${CARGO_CRATE_NAME:-} != stele && ${CARGO_CRATE_NAME:-} != libfuzzer ]]; then
    exec "$@"
fi
exec "$@" -Cpasses=sancov-module \
    -Cllvm-args=-sanitizer-coverage-{level=3,inline-8bit-counters,pc-table,trace-compares}
