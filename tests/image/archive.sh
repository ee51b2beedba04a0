#!/usr/bin/env bash
# Tests docker/archive.yaml. Then all members of docker/archive-cluster.yaml lose their volumes under
# load, twice, and the cluster must come back from the bucket.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

make_s3_image

before_finish() { jobs -pr | xargs --no-run-if-empty kill; }
verify() { compose exec -T "$1" stele archive verify "$2" --endpoints 127.0.0.1:2379; }
is_whole() { etcdctl endpoint health --cluster && [[ $(etcdctl member list | grep -c ', started,.*false$') == 3 ]]; }
have_one_hash() { [[ $(etcdctl endpoint hashkv --cluster | cut -d , -f 2,3 | uniq -c) == *' 3  '* ]]; }
revision() { etcdctl get any --write-out fields | sed -n 's/^"Revision" : //p'; }

# Puts keys below a prefix until a put fails. Prints each key with the time of its response, in ms.
write() {
    local number=0
    while etcdctl put "$1/$((++number))" value >/dev/null 2>&1; do
        echo "$1/$number $(date +%s%3N)"
        sleep 0.02
    done
}

lose_everything() {
    local prefix=/round$1 members writer before began lost_ms
    mapfile -t members < <(compose ps -q stele1 stele2 stele3)
    before=$(revision)
    "$ETCDCTL" --endpoints 127.0.0.1:2379 watch --prefix "$prefix" >"$scratch/watched" 2>&1 &
    write "$prefix" >"$scratch/written" &
    writer=$!
    in_time 'the watcher has seen 100 writes' grep -x "$prefix/100" "$scratch/watched"
    remove "${members[@]}"
    wait "$writer"
    docker volume rm "${COMPOSE_PROJECT_NAME}"_data{1,2,3} >/dev/null

    began=$SECONDS
    compose up -d
    in_time 'the cluster serves' etcdctl get greeting --print-value-only
    expect 'its first response' hello "$(<"$scratch/last")"
    echo "it served after $((SECONDS - began)) s"
    in_time 'three voters serve' is_whole
    echo "it was whole after $((SECONDS - began)) s"

    etcdctl get --prefix '' --keys-only >"$scratch/served"
    # The time from the first lost write to the last acknowledged one.
    lost_ms=$(awk 'NR == FNR { served[$1]; next } !first && !($1 in served) { first = $2 }
        END { print first ? $2 - first : 0 }' "$scratch/served" "$scratch/written")
    expect "the lost writes span $lost_ms ms, less than a second" 1 $((lost_ms < 1000))
    expect 'no key of an earlier round is lost' '' "$(grep -vxFf "$scratch/served" "$scratch/earlier")"
    cp "$scratch/served" "$scratch/earlier"
    expect 'the revision is bumped' 1 $(($(revision) > before + 10 ** 9))
    in_time 'the watcher gets "compacted"' grep 'required revision has been compacted' "$scratch/watched"
    expect put OK "$(etcdctl put greeting hello)"
    in_time 'equal hashes' have_one_hash
}

for file in docker/archive{,-cluster}.yaml; do
    expect "$file has no default password" 1 "$(S3_SECRET='' docker compose -f "$file" config &>/dev/null || echo $?)"
done

yaml=docker/archive.yaml
compose up -d
in_time put etcdctl put greeting hello
in_time 'the archive of one member verifies' verify stele s3://backup/stele
S3_SECRET=another-password compose up -d
in_time 'the bucket opens with another password' verify stele s3://backup/stele
compose down --volumes

yaml=docker/archive-cluster.yaml
compose up -d
in_time 'an empty bucket gives a new cluster' is_whole
expect 'its revision' 1 "$(revision)"
expect put OK "$(etcdctl put greeting hello)"
touch "$scratch/earlier"
for round in 1 2; do lose_everything $round; done
in_time 'the archive of the restored cluster verifies' verify stele1 s3://backup/cluster
