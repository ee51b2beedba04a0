#!/usr/bin/env bash
# Runs the etcdctl commands that operators use on a single member. The expected output is that of
# etcdctl 3.7 against etcd 3.7.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../check.sh"
export ETCDCTL_ENDPOINTS=${STELE_ENDPOINT:-127.0.0.1:2379}
scratch=$(mktemp -d)
watcher=
trap '[[ -z $watcher ]] || kill "$watcher" 2>/dev/null || true; rm -rf "$scratch"' EXIT

# field NAME TEXT: the value of one line of `-w fields` output.
field() { sed -n "s/^\"$1\" : //p" <<<"$2" | tr -d '"' | head -n 1; }
revision() { field Revision "$(etcdctl get absent -w fields)"; }

equals put OK "$(etcdctl put kv/a 1)"
equals 'put --prev-kv' $'OK\nkv/a\n1' "$(etcdctl put kv/a 2 --prev-kv)"
equals get $'kv/a\n2' "$(etcdctl get kv/a)"
etcdctl put kv/b 3 >/dev/null
etcdctl put kv/c 4 >/dev/null
equals 'get --prefix' $'kv/a\n2\nkv/b\n3\nkv/c\n4' "$(etcdctl get --prefix kv/)"
equals 'get --limit' $'kv/c\n4\nkv/b\n3' "$(etcdctl get --prefix kv/ --sort-by KEY --order DESCEND --limit 2)"
equals 'get --keys-only' $'kv/a\n\nkv/b\n\nkv/c' "$(etcdctl get --prefix kv/ --keys-only)"
equals 'get --count-only' '"Count" : 3' "$(etcdctl get --prefix kv/ --count-only -w fields | grep Count)"
equals 'get --from-key' $'kv/b\n3\nkv/c\n4' "$(etcdctl get --from-key kv/b)"
equals 'get --rev' $'kv/a\n1' "$(etcdctl get kv/a --rev 2)"
equals 'get --print-value-only' 2 "$(etcdctl get kv/a --print-value-only)"
equals 'get of an absent key' '' "$(etcdctl get kv/absent)"
equals del $'1\nkv/c\n4' "$(etcdctl del kv/c --prev-kv)"
equals 'del --prefix' 2 "$(etcdctl del --prefix kv/)"
fails_with 'a future revision' 'required revision is a future revision' etcdctl get kv/a --rev 1000000
fails_with 'ignore_value of an absent key' 'etcdserver: key not found' etcdctl put --ignore-value kv/absent
pass 'put, get, del'

etcdctl put txn/a 1 >/dev/null
equals 'txn, compares hold' $'SUCCESS\n\nOK\n\ntxn/a\n2' "$(
    etcdctl txn <<'TXN'
value("txn/a") = "1"
version("txn/a") > "0"

put txn/a 2
get txn/a

del txn/a

TXN
)"
equals 'txn, compares fail' $'FAILURE\n\n1' "$(
    etcdctl txn <<'TXN'
create("txn/a") = "0"

put txn/a 3

del txn/a

TXN
)"
pass txn

start=$(revision)
etcdctl watch --prefix watch/ --prev-kv --rev $((start + 1)) >"$scratch/watch" &
watcher=$!
etcdctl put watch/a 1 >/dev/null
etcdctl put watch/a 2 >/dev/null
etcdctl del watch/a >/dev/null
# Each event prints 3 lines, plus 2 if it has a previous value.
wait_for "$scratch/watch" 13
kill "$watcher"
wait "$watcher" 2>/dev/null || true
watcher=
equals watch $'PUT\nwatch/a\n1\nPUT\nwatch/a\n1\nwatch/a\n2\nDELETE\nwatch/a\n2\nwatch/a' "$(cat "$scratch/watch")"
pass watch

granted=$(etcdctl lease grant 600)
lease=$(sed -n 's/^lease \([0-9a-f]*\) granted with TTL(600s)$/\1/p' <<<"$granted")
contains 'lease grant' "lease $lease granted" "$granted"
etcdctl put lease/a 1 --lease "$lease" >/dev/null
contains 'lease timetolive' "lease $lease granted with TTL(600s), remaining(" "$(etcdctl lease timetolive "$lease" --keys)"
contains 'lease timetolive --keys' 'attached keys([lease/a])' "$(etcdctl lease timetolive "$lease" --keys)"
equals 'lease list' "found 1 leases"$'\n'"$lease" "$(etcdctl lease list)"
equals 'lease keep-alive' "lease $lease keepalived with TTL(600)" "$(etcdctl lease keep-alive --once "$lease")"
equals 'lease revoke' "lease $lease revoked" "$(etcdctl lease revoke "$lease")"
equals 'the key goes with its lease' '' "$(etcdctl get lease/a)"
fails_with 'revoke again' 'requested lease not found' etcdctl lease revoke "$lease"
equals 'timetolive of a revoked lease' "lease $lease already expired" "$(etcdctl lease timetolive "$lease")"
pass lease

etcdctl put compact/a 1 >/dev/null
etcdctl put compact/a 2 >/dev/null
now=$(revision)
equals compaction "compacted revision $now" "$(etcdctl compaction "$now" --physical)"
fails_with 'the same compaction again' 'required revision has been compacted' etcdctl compaction "$now"
fails_with 'get below it' 'required revision has been compacted' etcdctl get compact/a --rev $((now - 1))
fails_with 'watch below it' 'required revision has been compacted' etcdctl watch compact/a --rev $((now - 1))
equals 'get at it' $'compact/a\n2' "$(etcdctl get compact/a --rev "$now")"
pass compaction

endpoint=$ETCDCTL_ENDPOINTS
contains 'endpoint health' "$endpoint is healthy: successfully committed proposal" "$(etcdctl endpoint health 2>&1)"
status=$(etcdctl endpoint status -w fields)
contains 'endpoint status' '"Version" : "3.7.' "$status"
equals 'the leader is the member itself' "$(field MemberID "$status")" "$(field Leader "$status")"
equals 'it is no learner' false "$(field IsLearner "$status")"
contains 'endpoint status as a table' ' 3.7.' "$(etcdctl endpoint status -w table)"
before=$(etcdctl endpoint hashkv)
equals 'endpoint hashkv twice' "$before" "$(etcdctl endpoint hashkv)"
members=$(etcdctl member list)
contains 'member list' ', started, default, ' "$members"
contains 'member list' ", ${STELE_URL:-http://$endpoint}, false" "$members"
equals 'alarm list' '' "$(etcdctl alarm list)"
equals 'alarm disarm' '' "$(etcdctl alarm disarm)"
contains defrag "Finished defragmenting etcd member[$endpoint]" "$(etcdctl defrag)"
equals 'hashkv after defrag' "$before" "$(etcdctl endpoint hashkv)"
pass 'endpoint, member, alarm, defrag'

# stele's own commands must print what etcdctl prints. Real etcd has no such commands.
if [[ $("$STELE_SERVER" --version) == *stele* ]]; then
    etcdctl put same/b 2 >/dev/null
    etcdctl put same/a $'two\nlines é' >/dev/null
    first=$(revision)
    # Both programs write the same value, so only the revisions differ.
    without_revisions() { sed -E 's/(revision|version)":[0-9]+//g; /^"Revision" :/d'; }
    while read -r line; do
        read -ra words <<<"$line"
        etcdctl put same/gone 3 >/dev/null
        theirs=$(etcdctl "${words[@]}" | without_revisions)
        etcdctl put same/gone 3 >/dev/null
        equals "stele $line" "$theirs" "$("$STELE_SERVER" "${words[@]}" | without_revisions)"
    done <<'END'
get same/ --prefix
get same/ --prefix -w json
get same/a same/c --keys-only --limit 1
get same/b --from-key --limit 2 --print-value-only --consistency s
get same/ --prefix --sort-by MODIFY --order DESCEND --hex
get absent -w json
get same/a same/c -w fields
get same/ --prefix --count-only -w fields
put same/gone 4 --prev-kv
put same/gone --ignore-value --prev-kv -w json
del same/g --prefix --prev-kv
del same/gone -w json
del same/absent
END
    # outcome INPUT COMMAND...: the output and the exit code, from the same keys each time.
    outcome() {
        etcdctl put same/txn 1 >/dev/null
        { "${@:2}" <<<"$1" 2>/dev/null || echo "exit $?"; } | without_revisions
    }
    # A bar is a line break.
    while read -r line; do
        for option in -i --hex --write-out=json; do
            input=${line//|/$'\n'}
            equals "stele txn $option: $line" "$(outcome "$input" etcdctl txn $option)" \
                "$(outcome "$input" "$STELE_SERVER" txn $option)"
        done
    done <<'END'
value("same/txn") = "1"|ver("same/txn") > "0"||put same/txn "a \"\t\u00e9\x41\101\\" --prev-kv|get same/txn||
c(`same/txn`) < "1"||put same/txn 2||get same/ --prefix --keys-only --limit 2|del same/txn --prev-kv|
mod("same/a") != "0"||put same/txn '\n "x"'|get same/txn|get absent|del absent||
|put same/txn {"a":"it's"}|get same/txn||
|put same/txn 1|put same/txn 2||
||
mod(same/txn) = 1|||
END
    # lease_outcome PROGRAM WORDS: the same for a lease command. ID is a new lease with one key.
    lease_outcome() {
        local id words
        id=$(etcdctl lease grant 600 | cut -d ' ' -f 2)
        etcdctl put same/leased 1 --lease "$id" >/dev/null
        read -ra words <<<"${2/ID/$id}"
        outcome '' "$1" lease "${words[@]}" |
            sed -E 's/\b[0-9a-f]{16}\b/HEX/; s/[0-9]{17,}/DECIMAL/g; s/(remaining\(|"ttl":)[0-9]+/\1/'
        etcdctl lease revoke "$id" &>/dev/null || true
    }
    for line in list 'timetolive ID' 'timetolive ID --keys' 'timetolive 5' 'keep-alive --once ID' \
        'keep-alive --once 5' 'keep-alive 5' 'revoke ID' 'revoke 5' 'revoke 5 6' 'grant 600' 'grant x' grant; do
        for form in simple json; do
            equals "stele lease $line -w $form" "$(lease_outcome etcdctl "$line -w $form")" \
                "$(lease_outcome "$STELE_SERVER" "$line -w $form")"
        done
    done
    watch_briefly() {
        : >"$scratch/events"
        "$@" >"$scratch/events" &
        watcher=$!
        wait_for "$scratch/events" "$lines"
        kill "$watcher"
        head -n "$lines" "$scratch/events"
    }
    # Forty lines include deletions. A response in JSON is one line.
    for lines in 40 1; do
        words=(watch same/ --prefix --prev-kv --rev "$first" -w "$( ((lines > 1)) && echo simple || echo json)")
        equals "stele ${words[*]}" "$(watch_briefly etcdctl "${words[@]}")" \
            "$(watch_briefly "$STELE_SERVER" "${words[@]}")"
    done
    # Sizes change in the background, and a login moves the raft index.
    shape() { sed -E 's/[0-9.]+( [kMG]?B|%)?/0/g; s/─+/─/g; s/ +/ /g'; }
    for form in simple table json; do
        equals "stele status -w $form" "$(etcdctl endpoint status -w $form | shape)" \
            "$("$STELE_SERVER" status -w $form | shape)"
    done
    echo "ok stele's own commands"
fi

echo "etcdctl client: $passed of 6 passed"
