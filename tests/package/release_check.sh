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
install -D /dev/null docker/entry
install -D /dev/null "target/portable/$(dpkg --print-architecture)/stele"
git init --quiet
commit() {
    git add src docker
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

for file in src/tests.rs src/watch/tests.rs src/watch/tests/slow/mod.rs src/watch/tests/recorded.txt \
    docker/README.md docker/compose/README.md; do
    install -D /dev/null $file
    commit
    check >/dev/null
    equals "the steps after a change of $file" "" "$(<made)"
done
pass "a change of a unit test or a page repeats nothing"

echo changed >docker/entry
fails_with "an uncommitted change in docker/" "Commit them" check
commit
check >/dev/null
equals "the steps after a change in docker/" \
    "lint test dist-test deb-test clients archive-alerts docker-test release-rehearsal kubeadm chart" \
    "$(cut -d ' ' -f 1 made | xargs)"
pass "a change in docker/ repeats the steps that read it"

printf 'chart crash:\n\techo again >>docker/entry\n' >editing.mk
MAKEFILES=editing.mk fails_with "a change during a step that reads it" "does not count" check chart
MAKEFILES=editing.mk check crash >/dev/null
commit
pass "a change in docker/ during a step discards only a result that depends on it"

install -D /dev/null src/watch/testing.rs
fails_with "a source whose name is like that of a test" "Commit them" check
rm src/watch/testing.rs

echo changed >src/main.rs
fails_with "an uncommitted change" "Commit them" check
commit
fails_with "a suite without its binary" "needs the binary" check crash
check >/dev/null
equals "the steps after a change" "$all" "$(<made)"
pass "a change of the product repeats all steps"
echo "the release check: $passed passed, 0 failed"
