#!/usr/bin/env bash
# Moves three members of an early patch of etcd to stele and back, one at a time and while they take
# writes, with the commands of docs/start/swap.md. One service names etcd as its entry point.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh
# shellcheck source=tests/support/page.sh
source tests/support/page.sh
page=$PWD/docs/start/swap.md
RELEASE=3.5.21
MEMBERS=(1 2 3)

scripts/fetch-etcd.sh "$(dirname "$STELE_REFERENCE_ETCD")" $RELEASE
make_etcd_image "$(dirname "$STELE_REFERENCE_ETCD")/etcd-$RELEASE"

cd "$scratch"
yaml=compose.yaml
echo 'services:' >$yaml
for number in "${MEMBERS[@]}"; do
    start='command: etcd'
    ((number != 2)) || start=$'entrypoint: /usr/local/bin/etcd\n    command:'
    cat >>$yaml <<END
  m$number:
    image: \${IMAGE_$number:-$ETCD_IMAGE}
    $start --name m$number --data-dir /etcd-data
      --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://127.0.0.1:${number}2379
      --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls http://m$number:2380
      --initial-cluster m1=http://m1:2380,m2=http://m2:2380,m3=http://m3:2380
    ports: ["127.0.0.1:${number}2379:2379"]
    volumes: ["m$number:/etcd-data"]
END
done
echo 'volumes: {m1: {}, m2: {}, m3: {}}' >>$yaml

# ask NUMBER ARGUMENT...
ask() { "$ETCDCTL" --endpoints "127.0.0.1:${1}2379" --command-timeout 2s "${@:2}"; }

put() {
    local key=key-$EPOCHREALTIME
    ask "$1" put "$key" value && echo "$key" >>acknowledged
}

keep_writing() {
    while [[ -e writing ]]; do
        # A member may be down. `check` requires a write of each member that should serve.
        put $((RANDOM % 3 + 1)) >>background 2>&1 || true
        sleep 0.1
    done
}

# check NUMBER...: these members must take a write, and have all acknowledged keys.
check() {
    local member
    for member; do
        in_time "m$member takes a write" put "$member"
        sort acknowledged >expected
        in_time "m$member lists the keys" ask "$member" get --prefix --keys-only key-
        expect "keys that m$member has lost" '' "$(sort last | comm -13 - expected)"
    done
}

# from_page HEADING BLOCK NUMBER: runs the block for that member's service.
from_page() {
    local commands
    commands=$(code_block "$page" "$1" "$2")
    bash -ec "${commands// etcd/ m$3}"
}

compare() { docker run --rm --network host "$STELE_DROP_IN_IMAGE" stele check cluster --endpoints 127.0.0.1:12379; }

compose up --detach
check "${MEMBERS[@]}"
touch writing
keep_writing &
writer=$!

for number in "${MEMBERS[@]}"; do
    export "IMAGE_$number=$STELE_DROP_IN_IMAGE"
    from_page "Keeping etcd's volume" 2 "$number"
    check "${MEMBERS[@]}"
    compose exec -T "m$number" test -e /etcd-data/member/FORMAT
    compare
done

for number in "${MEMBERS[@]}"; do
    from_page 'The way back' 1 "$number"
    check $((number % 3 + 1)) $(((number + 1) % 3 + 1))
    unset "IMAGE_$number"
    from_page "Keeping etcd's volume" 2 "$number"
    check "${MEMBERS[@]}"
    expect "the release of m$number" $RELEASE "$(ask "$number" endpoint status | cut -d , -f 3 | xargs)"
    compare
done

rm writing
wait $writer
grep --quiet '^OK' background
check "${MEMBERS[@]}"
echo "all members have the $(wc -l <acknowledged) acknowledged keys"
