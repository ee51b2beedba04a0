#!/usr/bin/env bash
# Runs all that must pass before a release, and prints one table. Needs root and micromamba.
#
#   scripts/release-check.sh TARGET_DIRECTORY [--status | STEP...]
#
# A further run leaves out the steps that have passed, unless they are named. A change of the binary's
# sources starts all steps again, and a change in docker/ only the steps that read that folder. Pages
# and files of tests count for neither, so repairing one costs only the step that failed. With
# STELE_BINARY, the check is a trial of that binary.
set -euo pipefail
target=$(realpath -m "${1:?the target directory}")
shift
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# These make targets need failpoints, no server, or the packages.
OWN_BUILD_STEPS=(portable lint deny test sim promise dist-test deb-test portable-test robustness fuzz)
# These get the portable binary for this machine in STELE_BINARY.
RELEASE_STEPS=(crash upgrade power-loss archive compat older-etcd clients space scale neighbours hosts age
    repair conditions failover failover-generated archive-alerts docker-test release-rehearsal kubeadm chart
    envtest kubernetes kubernetes-storage etcd-robustness etcd-tests control-plane)
STEPS=("${OWN_BUILD_STEPS[@]}" "${RELEASE_STEPS[@]}")
# These read docker/. The packages contain its alerts and dashboard, and unit tests check them.
DOCKER_STEPS=(lint test dist-test deb-test clients archive-alerts docker-test release-rehearsal kubeadm chart)

# Both are lists of git's pathspecs.
PRODUCT=(.cargo Cargo.toml Cargo.lock build.rs proto src ':(exclude,glob)src/**/tests'{.rs,'/**'}
    scripts/{build-portable,build-rocksdb,cargo,install-toolchain}.sh)
DOCKER=(docker compose.yaml .dockerignore ':(exclude)*.md')

# is_among WORD WORDS...
is_among() { [[ " ${*:2} " == *" $1 "* ]]; }

# fingerprint PATHSPEC...
fingerprint() {
    {
        git ls-files -z --cached --others --exclude-standard -- "$@" | LC_ALL=C sort -z | xargs -0 sha256sum
        [[ -z $trial_binary ]] || sha256sum <"$trial_binary"
    } | sha256sum | cut -c 1-12
}

# require_commit PATHSPEC...
require_commit() {
    local changes
    changes=$(git status --porcelain -- "$@")
    if [[ -n $changes ]]; then
        printf '%s\n' "These files have uncommitted changes. Commit them, because a release is made from a commit:" \
            "$changes" >&2
        exit 1
    fi
}

# Prints the file that has the step's result for today's sources.
result_file() {
    if is_among "$1" "${DOCKER_STEPS[@]}"; then
        echo "$results/$1.$(fingerprint "${DOCKER[@]}").result"
    else
        echo "$results/$1.result"
    fi
}

has_passed() { grep -qs '^passed' "$(result_file "$1")"; }

make_step() {
    local options=(--no-print-directory) seed architecture
    case $1 in
    # `clients` and `older-etcd` are steps of their own.
    compat) options+=(--assume-old=clients --assume-old=older-etcd) ;;
    # No check of this suite uses etcd's results.
    control-plane) options+=(OPTIONS='--targets stele') ;;
    # The full half hour is for a changed parser.
    fuzz) options+=(STELE_FUZZ_SECONDS=120) ;;
    # `test` has run the fixed seeds.
    sim)
        seed=${STELE_SEED:-$((RANDOM << 15 | RANDOM))}
        echo "The simulations begin with seed $seed; STELE_SEED=$seed repeats them."
        options+=("STELE_SIM_FIRST_SEED=$seed" STELE_SIM_SEEDS=10000 CONSENSUS_SEEDS=1000)
        ;;
    esac
    if is_among "$1" "${RELEASE_STEPS[@]}"; then
        STELE_BINARY=$binary make "${options[@]}" "$1"
    elif [[ $1 == portable ]]; then
        # The suites need only this binary. `portable-test` and `dist-test` build the other one.
        architecture=$(dpkg --print-architecture)
        ARCHITECTURES=$architecture make "${options[@]}" portable && install "$target/portable/$architecture/stele" "$results"
    else
        make "${options[@]}" "$1"
    fi
}

run_step() {
    local begun=$SECONDS result=passed file
    if is_among "$1" "${DOCKER_STEPS[@]}"; then require_commit "${DOCKER[@]}"; fi
    file=$(result_file "$1")
    echo "== make $1, with its output in $results/$1.log"
    rm -f "$file"
    # A failure that the next attempt does not repeat must still be explained.
    [[ ! -f $results/$1.log ]] || cat "$results/$1.log" >>"$results/$1.earlier.log"
    make_step "$1" >"$results/$1.log" 2>&1 </dev/null || result=FAILED
    if [[ $(fingerprint "${PRODUCT[@]}") != "$product" || $(result_file "$1") != "$file" ]]; then
        echo "The product has changed during the check, so this result does not count. Run it again." >&2
        exit 1
    fi
    [[ $result == passed ]] || tail -n 30 "$results/$1.log"
    echo "$result $((SECONDS - begun))" | tee "$file"
}

print_table() {
    local step result seconds file
    printf '\n%-20s %-8s %7s\n' step result seconds
    for step in "${STEPS[@]}"; do
        result='not run' seconds=
        file=$(result_file "$step")
        [[ ! -f $file ]] || read -r result seconds <"$file"
        printf '%-20s %-8s %7s\n' "$step" "$result" "$seconds"
    done
    [[ -z $trial_binary ]] || echo "This is a trial of $trial_binary, and does not count for a release."
}

for argument; do
    if ! is_among "$argument" --status "${STEPS[@]}"; then
        echo "unknown step $argument: choose from ${STEPS[*]}" >&2
        exit 2
    fi
done
trial_binary=${STELE_BINARY:+$(realpath -e "$STELE_BINARY")}
# The caller's settings could shorten a suite, or point it to another server.
for name in "${!STELE_@}"; do
    is_among "$name" STELE_{SEED,CACHE,JOBS,TARGET,MINIO,KUBE_APISERVER} || unset "$name"
done
unset MAKEFLAGS OPTIONS ARCHITECTURES
export CARGO_TARGET_DIR=$target

product=$(fingerprint "${PRODUCT[@]}")
results=$target/release-check/$product
binary=${trial_binary:-$results/stele}
mkdir -p "$results"
# The binary contains this, so a new commit of the same product would cause a new build.
if [[ ! -s $results/commit ]]; then
    require_commit "${PRODUCT[@]}"
    git rev-parse --short HEAD >"$results/commit"
fi
STELE_GIT_SHA=$(<"$results/commit")
export STELE_GIT_SHA
export STELE_ETCD_TESTS_RESUME=$results/etcd-tests.finished

trap print_table EXIT
if is_among --status "$@"; then exit; fi
status=0
for step in "${@:-${STEPS[@]}}"; do
    if (($# == 0)) && has_passed "$step"; then continue; fi
    if is_among "$step" "${RELEASE_STEPS[@]}" && [[ ! -x $binary ]]; then
        echo "The step $step needs the binary of the step portable. Let that pass first." >&2
        exit 1
    fi
    run_step "$step"
    has_passed "$step" || status=1
done
exit $status
