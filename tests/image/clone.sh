#!/usr/bin/env bash
# Starts the manual's lasting cluster in a checkout of git's index, made as on Windows. It must end with
# three healthy members and no warning. Then checks that the compose files build a missing image once.
# A short Dockerfile stands in for the compilation.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh
source scripts/apt.sh
source tests/support/page.sh

git -c core.autocrlf=true checkout-index --all --prefix "$scratch/clone/"
cd "$scratch/clone"
expect 'files with CRLF' '' "$(grep -rlI $'\r$' Makefile docker proto scripts src)"

expect 'the profile of docker build' release "$(sed -n 's/^ARG STELE_PROFILE=//p' docker/Dockerfile)"
# The real arguments stay, because Docker warns of one that the Dockerfile does not declare.
arguments=$(grep '^ARG ' docker/Dockerfile | cut -d = -f 1 | sort -u)
printf 'FROM %s\n%s\nCOPY docker/entry /usr/local/bin/\n' "$STELE_IMAGE" "$arguments" >docker/Dockerfile
unset STELE_IMAGE STELE_PROFILE ETCD_INITIAL_CLUSTER_STATE
# Rename the default image, because the user may have one.
image=stele-test-clone
# The test cluster builds nothing, so that a copy of its file works in any repository.
mapfile -t files < <(grep -l STELE_IMAGE --exclude test-cluster.yaml docker/*.yaml)
sed -i "s/STELE_IMAGE:-stele}/STELE_IMAGE:-$image}/" "${files[@]}"
before_finish() {
    compose down --volumes
    docker rmi $image >/dev/null
}

yaml=docker/cluster.yaml
command=$(code_block docs/operate/compose.md 'Start the cluster' 1)
command=${command//-p stele-cluster/-p $COMPOSE_PROJECT_NAME}
# Without buildx, Compose warns of this machine's Docker, regardless of the files.
docker buildx version &>/dev/null || export DOCKER_BUILDKIT=0
setpriv --pdeathsig TERM timeout 300 bash -ec "$command" 2>&1 | tee "$scratch/output"
expect 'pulls' '' "$(grep -i pull "$scratch/output")"
expect 'builds' 1 "$(grep --count -E 'Successfully tagged|naming to .* done' "$scratch/output")"
expect "Compose's warnings" '' "$(grep -i warn "$scratch/output")"
for member in stele1 stele2 stele3; do
    container=$(compose ps -q $member)
    expect "health of $member" healthy "$(docker inspect --format '{{.State.Health.Status}}' "$container")"
    expect "state of $member" auto "$(docker exec "$container" printenv ETCD_INITIAL_CLUSTER_STATE)"
done
expect put OK "$(etcdctl put greeting hello)"
expect voters 3 "$(etcdctl member list | grep --count ', started, .*, false$')"
compose logs --no-color >"$scratch/logs"
grep -q '"level":"info"' "$scratch/logs"
expect "stele's warnings" '' "$(grep -E '"level":"(warn|error|fatal)"' "$scratch/logs")"

# services_with FILE SETTING: prints their number.
services_with() { docker compose -f "$1" config | grep --count "^    $2\$"; }
expect 'the release profile' 1 "$(STELE_PROFILE=release services_with $yaml '    STELE_PROFILE: release')"
expect 'the state in cluster.yaml' 3 "$(services_with $yaml '  ETCD_INITIAL_CLUSTER_STATE: new')"
expect 'the variable overrides auto' 3 \
    "$(ETCD_INITIAL_CLUSTER_STATE=new services_with docker/cluster-auto.yaml '  ETCD_INITIAL_CLUSTER_STATE: new')"
files+=(docker/cluster-auto.yaml)
export S3_SECRET=only-for-tests

# Debian 12's own Compose is version 1, which must still be able to read these files.
command -v docker-compose >/dev/null || install_packages docker-compose
for file in "${files[@]}"; do
    docker-compose -f "$file" config --quiet
done

files+=(compose.yaml)
for file in "${files[@]}"; do
    expect "services that build, $file" 1 "$(services_with "$file" "  context: $PWD")"
    expect "the quick profile, $file" 1 "$(services_with "$file" '    STELE_PROFILE: quick')"
    expect "the default image is never pulled, $file" \
        "$(services_with "$file" "image: $image")" "$(services_with "$file" 'pull_policy: never')"
    expect "a named image may be pulled, $file" 0 "$(STELE_IMAGE=named services_with "$file" 'pull_policy: .*')"
done
