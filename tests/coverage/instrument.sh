#!/usr/bin/env bash
# A wrapper of rustc that adds LLVM's coverage counters. The test programs need them too, because
# generic code is compiled there. The build script must not have them.
set -euo pipefail
if [[ ${CARGO_CRATE_NAME:-build_script_build} == build_script_build ]]; then
    exec "$@"
fi
# With relocation the counters can be in a mapped file, where they survive a kill.
exec "$@" -Cinstrument-coverage -Cllvm-args=-runtime-counter-relocation
