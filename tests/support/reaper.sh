# shellcheck shell=sh
# Waits until a test program has ended, and kills the processes that it has left. child.rs starts this
# script as the leader of their process group. $1 is a NAME=VALUE that only they have in their environment.

# If a server is paused when the test program ends, the kernel sends SIGHUP to the whole group.
trap '' HUP

# Only the test program has the other end of stdin, and it never writes.
read -r _

# The variable also finds the processes that have left the group. One pass can miss a process that is
# in the middle of a fork or an exec.
for _ in 1 2 3; do
    grep -lszxF "$1" /proc/[0-9]*/environ | while IFS=/ read -r _ _ pid _; do
        kill -KILL "$pid"
    done
    sleep 0.1
done

kill -KILL 0
