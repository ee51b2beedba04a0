#!/usr/bin/env bash
# Tests .ci/run, the release check and the end of `make test`, in a small repository with planted faults.
set -Eeuo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$repository/tests/clients/check.sh"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
trap 'echo "FAILED in line $LINENO: $BASH_COMMAND" >&2' ERR
unset STELE_BINARY STELE_SEED STELE_TARGET MAKEFLAGS
export CARGO_TARGET_DIR=$scratch/target

commit() {
    git add .ci docker scripts src tests Cargo.* Makefile
    git -c user.name=test -c user.email=test@localhost commit --quiet --no-gpg-sign --message test
}

# change FILE: commits a change of the file, and creates it if necessary.
change() {
    mkdir -p "$(dirname "$1")"
    echo '// changed' >>"$1"
    commit
}

# The steps of the small repository append their names to this file.
export RAN=$scratch/ran
ci() { : >"$RAN" && .ci/run "$@"; }
release() { : >"$RAN" && scripts/release-check.sh "$CARGO_TARGET_DIR" "$@"; }
steps_run() { cut -d ' ' -f 1 "$RAN" | xargs; }

# result STEP REPORT: prints the step's result and commit.
result() { sed -nE "s/^$1  +([A-Za-z]+( OUT| run)?) *([^ ]*).*/\1 \3/p" <<<"$2" | xargs; }

# failing COMMAND...: prints the output of a command that must fail.
failing() {
    if "$@" 2>&1; then
        echo "succeeded: $*" >&2
        return 1
    fi
}

real_table() {
    local name command target
    python3 -B "$repository/.ci/runner/main.py" --list >/dev/null
    while IFS='|' read -r _ name _ _ _ _ command _; do
        [[ $command == *'make '* ]] || continue
        read -r target _ <<<"${command#*make }"
        grep -q "^${target%\`}:" "$repository/Makefile" || { echo "the step $name has no make target" >&2 && exit 1; }
    done < <(sed '1,/^## Steps/d' "$repository/.ci/steps.md")
    pass "the table is valid, and its make targets exist"
}

create_repository() {
    mkdir -p "$scratch/repository"/{.ci,scripts,src/store,tests/space,docker}
    cd "$scratch/repository"
    cp -r "$repository"/.ci/{run,runner} .ci
    cp "$repository"/scripts/{release-check.sh,with-totals.sh,test-summary.awk} scripts
    cp "$repository/Makefile" .
    touch .ci/environment docker/entry src/store/mod.rs tests/space/main.sh
    printf '[package]\nname = "stele"\nedition = "2024"\n[profile.quick]\ninherits = "dev"\n' >Cargo.toml
    echo '#[test] fn passes() {}' >src/lib.rs
    cargo generate-lockfile --offline --quiet

    cat >scripts/step <<'END'
#!/bin/sh
echo "$1 ${STELE_BINARY##*/target/} seed=$STELE_SEED short=$STELE_SPACE_SHORT" >>"$RAN"
[ ! -e "$RAN.$1.hangs" ] || { sleep 600 & echo $! >"$RAN.sleeper"; wait; }
[ ! -e "$RAN.$1.edits" ] || echo edited >>docker/entry
[ ! -e "$RAN.$1.cleans" ] || bash -c 'trap "sleep 1; touch $RAN.clean" EXIT; sleep 600'
[ ! -e "$RAN.$1.repairs" ] || echo repaired >>src/store/mod.rs
[ ! -e "$RAN.$1.replaces" ] || echo other >>"$STELE_BINARY"
[ ! -e "$RAN.$1.leaves" ] || { sleep 600 & echo $! >"$RAN.sleeper"; }
[ ! -e "$RAN.$1.works" ] || { mkdir "$RAN.$1.busy" && sleep 1 && rmdir "$RAN.$1.busy"; } || exit 1
[ ! -e "$RAN.$1.fails" ]
END
    chmod +x scripts/step
    cat >.ci/steps.md <<'END'

## Steps
| step | tier | minutes | runs | server | command | covers |
|---|---|---|---|---|---|---|
| lint | change | 1 | | | `scripts/step lint` | . |
| quick-server | change | 1 | | | `scripts/step quick-server` | |
| portable | release | 1 | | | `scripts/step portable` | |
| crash | change | 1 | | yes | `scripts/step crash` | . |
| space | night | 1 | | yes | `scripts/step space` | tests/space |
| chart | night | 1 | | yes | `scripts/step chart` | docker |
END
    git init --quiet
    commit
}

tiers() {
    ci >/dev/null
    equals "the steps of CI" "lint quick-server crash" "$(steps_run)"
    contains "the server of CI" "crash bin/stele seed= " "$(<"$RAN")"
    contains "a step without a server" "lint  seed= " "$(<"$RAN")"
    ci >/dev/null
    equals "the steps of a second run" "lint quick-server crash" "$(steps_run)"
    pass ".ci/run always runs the tier change"

    equals "the night's jobs" '["space", "chart"]' "$(python3 -B .ci/runner/main.py --list --tiers night)"
    fails_with "a misspelt step" "unknown step spice" ci spice
    ci space >/dev/null
    equals "the steps of one job" "quick-server space" "$(steps_run)"
    pass "a named step runs after the build of its server"

    local first
    first=$(grep ^space "$RAN")
    ci space >/dev/null
    [[ $(grep ^space "$RAN") != "$first" ]]
    pass "each run of a night's step has a fresh seed"

    touch "$RAN.quick-server.fails"
    fails_with "a failed build" "crash: not run" ci
    equals "the steps after a failed build" "lint quick-server" "$(steps_run)"
    rm "$RAN.quick-server.fails"
    pass "no step tests an old server"
}

resuming() {
    local report failed
    touch "$RAN.space.fails"
    report=$(STELE_SPACE_SHORT=1 failing release)
    equals "the steps of the release check" "lint quick-server portable crash space chart" "$(steps_run)"
    failed=$(grep -x 'space release-check/stele seed=[0-9]* short=' "$RAN")
    pass "a failure does not stop the later steps"

    report=$(release --status)
    equals "the steps of --status" "" "$(steps_run)"
    equals "the status" "FAILED $(git rev-parse --short HEAD)" "$(result space "$report")"

    rm "$RAN.space.fails"
    report=$(release)
    equals "the resumed steps" "portable space" "$(steps_run)"
    equals "the seed of the second attempt" "$failed" "$(grep ^space "$RAN")"
    equals "the second attempt" "flaky $(git rev-parse --short HEAD)" "$(result space "$report")"
    pass "only the failed step is repeated, with its seed, and its pass is flaky"

    rm "$CARGO_TARGET_DIR/release-check/space/1.log"
    contains "a failure without its log" flaky "$(result space "$(release --status)")"
    pass "the report does not need old logs"
}

repairs() {
    local report file before
    before=$(git rev-parse --short HEAD)
    for file in src/store/tests.rs src/store/tests/slow/mod.rs docker/README.md docker/compose/README.md; do
        change $file
        release >/dev/null
        equals "the steps after a change of $file" "lint portable crash" "$(steps_run)"
    done
    pass "a change that no long step covers repeats only the tier change"

    change tests/space/main.sh
    report=$(release)
    equals "the steps after a change of one suite" "lint portable crash space" "$(steps_run)"
    equals "the repeated step" "passed $(git rev-parse --short HEAD)" "$(result space "$report")"
    equals "the other step" "passed $before" "$(result chart "$report")"
    pass "a change of a suite repeats its step, and the report has each step's commit"

    for file in src/store/testing.rs tests/support/server.rs; do
        change $file
        release >/dev/null
        equals "the steps after a change of $file" "lint quick-server portable crash space chart" "$(steps_run)"
    done
    pass "a change of the product or of the tests' support repeats all steps"

    echo '# changed' >>Cargo.toml
    fails_with "an uncommitted change" "Commit them" release
    commit
    release >/dev/null
    equals "the steps after a new dependency" "lint quick-server portable crash space chart" "$(steps_run)"
    pass "a change of the dependencies repeats all steps"

    touch "$RAN.chart.edits"
    report=$(failing release chart)
    contains "a change during a step" outdated "$(result chart "$report")"
    rm "$RAN.chart.edits"
    git checkout --quiet docker
    contains "the step after that change is undone" unfinished "$(result chart "$(release --status)")"
    pass "a change during a step discards its result"

    touch "$RAN.crash.repairs"
    fails_with "a repair after the build" "space: not run" release crash space
    rm "$RAN.crash.repairs"
    git checkout --quiet src
    pass "no step passes on sources that its server lacks"

    touch "$RAN.crash.replaces"
    report=$(failing release crash space)
    rm "$RAN.crash.replaces"
    contains "the step whose server was replaced" unfinished "$(result crash "$report")"
    contains "the step after it" "space: not run" "$report"
    pass "no step passes on another build's server"

    report=$(STELE_BINARY=/bin/true release)
    contains "a trial" "does not count" "$report"
    contains "the server of a trial" "space $(realpath /bin/true) " "$(<"$RAN")"
    pass "a trial has results of its own"

    git mv docker images
    fails_with "a renamed folder" "git has no such path" ci
    git mv images docker
    pass "a step cannot cover a path that is gone"
}

typos() {
    local row
    for row in '| typo | change | 1O | | | `true` | . |' '| typo | change | 1 | | | | . |' 'typo | change | 1 |'; do
        echo "$row" >>.ci/steps.md
        fails_with "the row $row" ".ci/steps.md: " ci
        git checkout --quiet .ci/steps.md
    done
    pass "a mistyped row is refused"
}

several_runners() {
    local other
    touch "$RAN.portable.works"
    release space >/dev/null &
    other=$!
    release chart >/dev/null
    wait $other
    rm "$RAN.portable.works"
    pass "two runners take turns at the server's build"

    touch "$RAN.space.works"
    : >"$RAN"
    .ci/run space chart >/dev/null &
    other=$!
    .ci/run space chart >/dev/null
    wait $other
    rm "$RAN.space.works"
    equals "the steps of two runs" "quick-server space chart quick-server space chart" "$(steps_run)"
    pass "a second .ci/run does not replace the server of the first"
}

# Like the real apt-get, this one fails while another is running.
several_installations() {
    local other install="source '$repository/scripts/apt.sh' && install_packages something"
    mkdir "$scratch/bin"
    printf '#!/bin/sh\nmkdir "$RAN.apt" && sleep 0.3 && rmdir "$RAN.apt"\n' >"$scratch/bin/apt-get"
    printf '#!/bin/sh\nexec "$@"\n' >"$scratch/bin/sudo"
    chmod +x "$scratch"/bin/*

    PATH=$scratch/bin:$PATH bash -ec "$install" 2>/dev/null &
    other=$!
    PATH=$scratch/bin:$PATH bash -ec "$install" 2>/dev/null
    wait $other
    pass "two steps can install packages at once"
}

has_no_sleeper() { fails_with "$1" "" grep -s sleep "/proc/$(<"$RAN.sleeper")/cmdline"; }

# Starts a release check whose step hangs, and sets `runner` to its process ID.
start_hanging() {
    rm -f "$RAN.sleeper"
    touch "$RAN.chart.hangs"
    nohup scripts/release-check.sh "$CARGO_TARGET_DIR" chart &>/dev/null &
    runner=$!
    until [[ -s $RAN.sleeper ]]; do
        kill -0 $runner
        sleep 0.05
    done
    rm "$RAN.chart.hangs"
}

interruptions() {
    local runner status=0
    start_hanging
    kill -KILL $runner
    wait $runner 2>/dev/null || true
    timeout 60 bash -c "while grep -qs sleep /proc/$(<"$RAN.sleeper")/cmdline; do sleep 0.05; done"
    pass "a step does not outlive a killed runner"

    start_hanging
    kill -HUP $runner
    sleep 0.5
    kill -TERM $runner
    wait $runner || status=$?
    equals "the status after an ignored SIGHUP and a SIGTERM" 143 $status
    has_no_sleeper "the process of the stopped step"
    contains "the stopped step" unfinished "$(result chart "$(release --status)")"
    pass "a signal ends the step and its earlier pass, but nohup protects both"

    touch "$RAN.chart.leaves"
    contains "the step after an interruption" passed "$(result chart "$(release chart)")"
    rm "$RAN.chart.leaves"
    has_no_sleeper "the process that a step has left"
    pass "no process outlives its step"

    contains "a failure on earlier sources" "failure: space on " "$(release --status)"
    pass "the release check lists failures that later commits have outdated"
}

# Runs the real recipe of `make test` on a crate with one failing test and one that hangs.
planted_faults() {
    local report
    echo '#[test] fn hangs() { loop { std::thread::park(); } }' >src/lib.rs
    mkdir -p tests
    echo '#[test] fn fails() { panic!(); } #[test] fn passes() {} #[test] #[ignore] fn waits() {}' >tests/later.rs
    cat >>.ci/steps.md <<'END'
| hang | change | 0.05 | beside | | `scripts/step hang` | . |
| cleanup | change | 0.02 | | | `scripts/step cleanup; true` | . |
| test | change | 2 | | | `RUST_TEST_THREADS=1 make test -o prerequisites cargo=cargo test_features= PROGRAM_MINUTES=0.1` | . |
| last | change | 1 | alone | | `scripts/step last` | . |
END
    touch "$RAN.hang.hangs" "$RAN.cleanup.cleans"
    report=$(failing ci)

    contains "the end of make test" $'\ntotal: 1 passed, 2 failed, 1 skipped\n' "$report"
    contains "the test that hangs" "test: did not finish: hangs" "$report"
    contains "the test that fails" "test: failed: fails" "$report"
    contains "the step that hangs" "TIMED OUT" "$(result hang "$report")"
    contains "the last step" passed "$(result last "$report")"
    has_no_sleeper "the process of the step that hangs"
    pass "hangs and a failure appear in one report"

    [[ -e $RAN.clean ]]
    pass "a step that has timed out can clean up"

    report=$(awk -f scripts/test-summary.awk <<'END'
running 3 tests
test slow has been running for over 60 seconds
test hangs has been running for over 60 seconds
test quick ... ok
test slow ... ok
END
    )
    equals "a hang among several threads" $'did not finish: hangs\ntotal: 0 passed, 1 failed, 0 skipped' "$report"
    pass "a slow test does not count as a hang"
}

real_table
create_repository
tiers
resuming
repairs
typos
several_runners
several_installations
interruptions
planted_faults
echo "runner: $passed passed, 0 failed"
