#!/usr/bin/env bash
# Runs the README's Compose command in a checkout of git's index, made as on Windows. Then checks that
# every compose file builds a missing image once. A short Dockerfile stands in for the compilation.
# shellcheck source=tests/image/common.sh
source tests/image/common.sh

git -c core.autocrlf=true checkout-index --all --prefix "$scratch/clone/"
cd "$scratch/clone"
expect 'files with CRLF' '' "$(grep -rlI $'\r$' Makefile docker proto scripts src)"

printf 'FROM %s\nCOPY docker/entry /usr/local/bin/\n' "$STELE_IMAGE" >docker/Dockerfile
unset STELE_IMAGE
# Rename the default image, because the user may have one.
image=stele-test-clone
mapfile -t files < <(grep -l STELE_IMAGE docker/*.yaml docker/compose/*.yaml)
sed -i "s/STELE_IMAGE:-stele}/STELE_IMAGE:-$image}/" "${files[@]}"
before_finish() {
    compose down --volumes
    docker rmi $image >/dev/null
}

yaml=docker/cluster.yaml
command=$(grep '^docker compose ' README.md)
bash -ec "$command --detach" 2>&1 | tee "$scratch/output"
expect 'pulls' '' "$(grep -i pull "$scratch/output")"
expect 'builds' 1 "$(grep --count -E 'Successfully tagged|naming to .* done' "$scratch/output")"
for member in stele1 stele2 stele3; do wait_until_healthy "$(compose ps -q $member)"; done
expect put OK "$(etcdctl put greeting hello)"

# services_with FILE SETTING: prints their number.
services_with() { docker compose -f "$1" config | grep --count "^    $2\$"; }
is_compose_1 || files+=(compose.yaml)
for file in "${files[@]}"; do
    expect "services that build, $file" 1 "$(services_with "$file" "  context: $PWD")"
    # Compose 1 has no pull policies.
    is_compose_1 && continue
    expect "the default image is never pulled, $file" \
        "$(services_with "$file" "image: $image")" "$(services_with "$file" 'pull_policy: never')"
    expect "a named image may be pulled, $file" 0 "$(STELE_IMAGE=named services_with "$file" 'pull_policy: .*')"
done
