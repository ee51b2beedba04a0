#!/usr/bin/env bash
# Builds the fuzzer and runs the given targets, or all, one after the other. Fails on a finding.
# tests/fuzz/targets/mod.rs says what to do about one.
#
#   scripts/fuzz.sh [h2] [json] [bolt] [wal]
#
# STELE_FUZZ_SECONDS   the wall time of each target (default: 1800)
# STELE_SEED           the seed of the mutations (default: random; in `make test`, 0)
# STELE_FUZZ_BINARY    a fuzzer that is already built
#
# A target's corpus, log and findings are below `fuzz` in the target directory. The next run continues
# with that corpus, so a seed alone does not repeat a run.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
target=${CARGO_TARGET_DIR:-$PWD/target}
fuzzer=${STELE_FUZZ_BINARY:-$target/quick/examples/libfuzzer}
seconds=${STELE_FUZZ_SECONDS:-1800}
seed=${STELE_SEED:-$RANDOM}

all=(h2 json bolt wal)
(($# > 0)) || set -- "${all[@]}"
for name; do
    if [[ " ${all[*]} " != *" $name "* ]]; then
        echo "there is no fuzz target '$name'; choose from: ${all[*]}" >&2
        exit 2
    fi
done
if ! [[ $seconds =~ ^[1-9][0-9]*$ && $seed =~ ^[0-9]+$ ]]; then
    echo "STELE_FUZZ_SECONDS ($seconds) must be a positive number, and STELE_SEED ($seed) a number" >&2
    exit 2
fi
# libFuzzer's seed has 32 bits, and 0 would select a random one.
libfuzzer_seed=$(((10#$seed & 0x3fffffff) + 1))

if [[ -z ${STELE_FUZZ_BINARY:-} ]]; then
    # The profile and `failpoints` are those of the tests, so their compiled dependencies are reused.
    RUSTC_WORKSPACE_WRAPPER=$PWD/tests/fuzz/instrument.sh scripts/cargo.sh build --profile quick --locked \
        --features failpoints,libfuzzer --example libfuzzer \
        --config=profile.quick.package.stele.{opt-level=1,debug-assertions=true,overflow-checks=true} \
        --config=profile.quick.package.stele.{incremental=true,codegen-units=256}
fi

status=0
TIMEFORMAT='cpu: %U %S'
for name; do
    folder=$target/fuzz/$name
    mkdir -p "$folder/corpus"
    inputs=("$folder/corpus")
    [[ ! -d tests/fuzz/findings/$name ]] || inputs+=("tests/fuzz/findings/$name")
    echo "$name: $seconds s with STELE_SEED=$seed, log in $folder/log"
    result='no finding'
    # An input takes milliseconds. The timeout is wall time, so it must allow for a busy machine.
    if ! { time STELE_FUZZ_TARGET=$name STELE_FUZZ_CORPUS=$folder/corpus "$fuzzer" "${inputs[@]}" \
        -seed="$libfuzzer_seed" -max_total_time="$seconds" -max_len=8192 -timeout=120 \
        -artifact_prefix="$folder/" -print_final_stats=1 -print_funcs=0; } &>"$folder/log"; then
        result=FAILED
        status=1
        sed '/^#[0-9]/d' "$folder/log"
        awk -v command="STELE_FUZZ_TARGET=$name $fuzzer" \
            '/Test unit written to/ { print "replay:", command, $NF }' "$folder/log"
    fi
    awk -v outcome="$name: $result" '
        $2 == "INITED" { first = $4 }
        $3 == "cov:" { last = $4 }
        $1 == "stat::number_of_executed_units:" { executions = $2 }
        $1 == "cpu:" { cpu = $2 + $3 }
        END {
            printf "%s, %d executions, coverage %d -> %d edges, %d s of CPU time\n",
                outcome, executions, first, last, cpu
        }' "$folder/log"
done
exit "$status"
