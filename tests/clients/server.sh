#!/usr/bin/env bash
# Controls the server of one client program. The program can call this to restart it.
#
#   tests/clients/server.sh start|stop|restart DIRECTORY
#
# DIRECTORY contains the files `command` (the binary and its arguments, one per line) and `port`.
# The log and the process id are written there. `start` returns once /health responds with 200.
set -euo pipefail
verb=${1:?start, stop or restart}
directory=${2:?the directory of the server}

is_healthy() {
    local status
    exec 3<>"/dev/tcp/127.0.0.1/$(cat "$directory/port")" || return 1
    printf 'GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n' >&3
    read -r -t 2 status <&3 || status=
    exec 3>&-
    [[ $status == *" 200 "* ]]
}

start() {
    local command deadline
    mapfile -t command <"$directory/command"
    # Start a new session, because the server may outlive the program that restarts it.
    setsid "${command[@]}" >>"$directory/log" 2>&1 </dev/null &
    echo $! >"$directory/pid"
    disown
    deadline=$((SECONDS + 120))
    until is_healthy 2>/dev/null; do
        if ! kill -0 "$(cat "$directory/pid")" 2>/dev/null || ((SECONDS > deadline)); then
            echo "server.sh: ${command[0]} did not become healthy; its log:" >&2
            tail -n 50 "$directory/log" >&2
            return 1
        fi
        sleep 0.1
    done
}

stop() {
    [[ -e $directory/pid ]] || return 0
    local id
    id=$(cat "$directory/pid")
    kill -TERM "$id" 2>/dev/null || return 0
    while kill -0 "$id" 2>/dev/null; do sleep 0.05; done
}

case $verb in
start) start ;;
stop) stop ;;
restart) stop && start ;;
*) echo "server.sh: $verb is not start, stop or restart" >&2 && exit 2 ;;
esac
