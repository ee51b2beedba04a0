# shellcheck shell=bash
# Runs a page's commands, and compares what they print with the page's text.
#
# The caller has sourced check.sh, and has set `output` to the path of a temporary file.

# Prints each line at once, as grep does on the reader's terminal.
grep() { command grep --line-buffered "$@"; }

# run_until_printed COMMANDS TEXT: stops the commands once they have printed as many lines as the text has.
run_until_printed() (
    : >"${output:?}"
    # The job gets its own process group, so that one signal ends all of it, as Ctrl-C does.
    set -m
    eval "$1" >"$output" </dev/null &
    trap 'kill -- -$!' EXIT
    set +m
    wait_for "$output" "$(printf %s "$2" | wc -l)"
)

# check_step COMMANDS EXPECTED
check_step() {
    local commands=$1 expected=$2
    if [[ $commands == *'# until Ctrl-C'* ]]; then
        run_until_printed "$commands" "$expected"
    else
        # Do not use a subshell, because later blocks use the variables and the servers of this block.
        eval "$commands" >"$output" </dev/null
    fi
    # Append a dot, because command substitution would otherwise strip trailing newlines.
    equals "$commands" "$expected." "$(cat "$output"; echo .)"
    pass "${commands%%$'\n'*}"
}
