#!/usr/bin/env bash
# Runs the programs of docker/testcontainers. Each must publish its ports only on 127.0.0.1.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

before_finish() { jobs -pr | xargs --no-run-if-empty kill; }

# The programs remove their containers, so each one is inspected when it is created.
format='all={{.HostConfig.PublishAllPorts}}{{range .HostConfig.PortBindings}}{{range .}} host={{.HostIp}}{{end}}{{end}}'
touch "$scratch/published"
docker events --since "$(date +%s.%N)" --filter type=container --filter event=create --format '{{.Actor.ID}}' \
    --filter "image=$STELE_IMAGE" --filter "image=$STELE_DROP_IN_IMAGE" \
    > >(xargs -I ID docker inspect --format "$format" ID >>"$scratch/published") &

# run_sample IMAGE LANGUAGE
run_sample() {
    STELE_IMAGE=$1 docker/testcontainers/run.sh "$2"
    expect "the ports, $2 on $1" 'all=false host=127.0.0.1' "$(xargs -n 1 <"$scratch/published" | sort -u | xargs)"
    : >"$scratch/published"
}

for language in java javascript go python rust; do
    run_sample "$STELE_IMAGE" $language
done
# These two use the modules that were written for etcd's image.
for language in java javascript; do
    run_sample "$STELE_DROP_IN_IMAGE" $language
done
