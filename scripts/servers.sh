# Starts and stops servers, stele or etcd, on free ports of loopback. Sourced by the shell scripts.
#
# A server has a number. Its data, log, command and process id are in the folder of `use_servers`, as
# data1, log1, command1 and pid1. So another process can restart it.
# shellcheck shell=bash

# For clients, for peers, and a spare one.
PORTS_PER_SERVER=3
# Long enough for a busy machine, but it still catches a hang.
PATIENCE_SECONDS=180

# use_servers FOLDER LAST: prepares for the servers from 0 to LAST. Call `kill_servers` at the exit.
use_servers() {
    servers=$1
    "$(dirname "${BASH_SOURCE[0]}")/free-ports.sh" $((($2 + 1) * PORTS_PER_SERVER)) >"$servers/first-port"
    # A server refuses to start if an option is set by both a variable and a flag.
    unset "${!ETCD_@}"
}

client_port() { echo $(($(<"$servers/first-port") + $1 * PORTS_PER_SERVER)); }
spare_port() { echo $(($(client_port "$1") + 2)); }
client_url() { echo "http://127.0.0.1:$(client_port "$1")"; }
peer_url() { echo "http://127.0.0.1:$(($(client_port "$1") + 1))"; }

# start_server NUMBER BINARY [FLAG]...: starts a sole member, and waits until it is healthy. It has the
# default name and advertises the default peer URL, so its id is always the same.
start_server() {
    write_command "$@"
    launch "$1"
    wait_until_healthy "$1"
}

# start_member NUMBER BINARY CLUSTER [FLAG]...: starts the member mNUMBER, and does not wait.
start_member() {
    write_command "$1" "$2" --name "m$1" --initial-advertise-peer-urls "$(peer_url "$1")" \
        --initial-cluster "$3" "${@:4}"
    launch "$1"
}

# stop_server NUMBER [SIGNAL]: returns when the server has exited.
stop_server() {
    if ! has_exited "$1"; then
        # It may exit by itself just before the signal.
        kill "-${2:-TERM}" "$(<"$servers/pid$1")" 2>/dev/null || true
    fi
    until has_exited "$1"; do sleep 0.05; done
    rm -f "$servers/pid$1"
}

restart_server() {
    stop_server "$1"
    launch "$1"
    wait_until_healthy "$1"
}

kill_servers() {
    local file
    for file in "$servers"/pid[0-9]*; do stop_server "${file##*/pid}" KILL; done
}

has_exited() { [[ ! -e $servers/pid$1 ]] || ! kill -0 "$(<"$servers/pid$1")" 2>/dev/null; }

# until_ok COMMAND...: repeats the command until it succeeds. Its output is shown only if it never does.
until_ok() {
    local deadline=$((SECONDS + PATIENCE_SECONDS))
    until "$@" >"$servers/output" 2>&1; do
        if ((SECONDS > deadline)); then
            echo "still fails after $PATIENCE_SECONDS s: $*" | cat - "$servers/output" >&2
            return 1
        fi
        sleep 0.2
    done
}

# The caller's flags come last, so they override these.
write_command() {
    printf '%s\n' "$2" --data-dir "$servers/data$1" --listen-peer-urls "$(peer_url "$1")" \
        --listen-client-urls "$(client_url "$1")" --advertise-client-urls "$(client_url "$1")" \
        "${@:3}" >"$servers/command$1"
}

launch() {
    local command
    mapfile -t command <"$servers/command$1"
    "${command[@]}" >>"$servers/log$1" 2>&1 </dev/null &
    echo $! >"$servers/pid$1"
    # Suppresses the shell's message when the process is killed.
    disown
}

wait_until_healthy() {
    local deadline=$((SECONDS + PATIENCE_SECONDS))
    until is_healthy "$1" 2>/dev/null; do
        if has_exited "$1" || ((SECONDS > deadline)); then
            echo "$(head -n 1 "$servers/command$1") did not become healthy; its log:" >&2
            tail -n 50 "$servers/log$1" >&2
            return 1
        fi
        sleep 0.1
    done
}

is_healthy() (
    exec 3<>"/dev/tcp/127.0.0.1/$(client_port "$1")" || exit
    printf 'GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n' >&3
    read -r -t 2 status <&3 && [[ $status == *" 200 "* ]]
)
