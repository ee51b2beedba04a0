#!/usr/bin/env bash
# Tests scripts/release-check.sh in a small repository, whose Makefile only records its targets.
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$repository/tests/clients/check.sh"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
trap 'echo "FAILED: $BASH_COMMAND" >&2' ERR
cd "$scratch"
unset STELE_BINARY STELE_SEED

install -D -t scripts "$repository/scripts/release-check.sh"
install -D /dev/null src/main.rs
install -D /dev/null "target/portable/$(dpkg --print-architecture)/stele"
git init --quiet
commit() {
    git add src
    git -c user.name=test -c user.email=test@localhost commit --quiet --no-gpg-sign --message test
}
commit
printf '.DEFAULT:\n\t@echo $@ $(notdir $(STELE_BINARY)) $(STELE_SPACE_SHORT) >>made; test ! -e $@.fails\n' >Makefile
check() { : >made && scripts/release-check.sh target "$@"; }

touch space.fails
STELE_SPACE_SHORT=1 fails_with "a failed step" FAILED check
all=$(<made)
grep -qx 'space stele' made
grep -qx 'test' made
grep -qx 'control-plane stele' made
pass "a failure does not stop the later steps"

while read -r step _; do grep -q "^$step:" "$repository/Makefile"; done <made
pass "each step is a target"

contains "the status" FAILED "$(check --status)"
equals "the steps of --status" "" "$(<made)"

rm space.fails
check >/dev/null
equals "the resumed steps" 'space stele' "$(<made)"
pass "only the failed step is repeated"

check sim >/dev/null
equals "the different first seeds" 2 "$(sort -u target/release-check/*/sim*.log | grep -c STELE_SEED=)"
pass "each run of the simulations has fresh seeds"

echo changed >src/main.rs
fails_with "an uncommitted change" "Commit them" check
commit
fails_with "a suite without its binary" "needs the binary" check crash
check >/dev/null
equals "the steps after a change" "$all" "$(<made)"
pass "a change of the product repeats all steps"
echo "the release check: $passed passed, 0 failed"
