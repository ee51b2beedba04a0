#!/usr/bin/env bash
# Runs all steps of .ci/steps.md on the packages' binary, and prints one report. Needs root and micromamba.
#
#   scripts/release-check.sh TARGET_DIRECTORY [--status | STEP...]
#
# A further run leaves out the steps whose pass still holds, unless they are named. With STELE_BINARY,
# the check is a trial of that binary.
set -euo pipefail
target=$(realpath -m "${1:?the target directory}")
shift
trial_binary=${STELE_BINARY:+$(realpath -e "$STELE_BINARY")}
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# The caller's settings could shorten a suite, or point it to another server.
for name in "${!STELE_@}"; do
    case $name in
    STELE_SEED | STELE_CACHE | STELE_JOBS | STELE_TARGET | STELE_MINIO | STELE_KUBE_APISERVER) ;;
    *) unset "$name" ;;
    esac
done
unset MAKEFLAGS MAKELEVEL OPTIONS ARCHITECTURES
export CARGO_TARGET_DIR=$target

if [[ " $* " != *' --status '* ]]; then
    changes=$(git status --porcelain)
    if [[ -n $changes ]]; then
        printf '%s\n' "These files have uncommitted changes. Commit them, because a release is made from a commit:" \
            "$changes" >&2
        exit 1
    fi
    source .ci/environment
fi

results=$target/release-check
server=(--server-step portable --binary "$results/stele")
if [[ -n $trial_binary ]]; then
    echo "This is a trial of $trial_binary, and does not count for a release."
    results+=/trial-$(sha256sum <"$trial_binary" | cut -c 1-12)
    server=(--binary "$trial_binary")
fi
exec python3 -B .ci/runner/main.py --tiers change,night,release --resume --results "$results" "${server[@]}" "$@"
