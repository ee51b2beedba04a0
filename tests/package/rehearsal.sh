#!/usr/bin/env bash
# Rehearses a release of the last commit. The commands of .github/workflows/release.yml run in fresh
# clones, with GitHub's variables, a registry on loopback, and a folder in place of the release page.
# Needs root.
#
#   tests/package/rehearsal.sh TARGET_DIRECTORY [--without-rust-tests]
#
# With STELE_BINARY, that binary is released instead of a new portable build. The option leaves out the
# tests that Cargo would have to compile, for work on the scripts.
#
# Only this machine's architecture is built. Small stand-ins take the place of the other one, and of the
# further versions that show which tags move.
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
source "$repository/tests/clients/check.sh"
source "$repository/scripts/apt.sh"
source "$repository/scripts/docker.sh"
source "$repository/scripts/servers.sh"
target=$(realpath -m "${1:?the target directory}")
option=${2:-}
if [[ -n $option && $option != --without-rust-tests ]]; then
    echo "unknown option $option: the only one is --without-rust-tests" >&2
    exit 2
fi

architecture=$(dpkg --print-architecture)
declare -A others=([amd64]=arm64 [arm64]=amd64)
other=${others[$architecture]}
[[ -z ${STELE_BINARY:-} ]] || STELE_BINARY=$(realpath -e "$STELE_BINARY")
tested=${STELE_BINARY:-$target/portable/$architecture/stele}
# The registry's only user. The hash is bcrypt's, of the token.
USER_NAME=Releaser TOKEN=rehearsal
TOKEN_HASH='$2b$04$Il6E34C5BQYRajRrJ/V6wODncW5Y/YCF.XsqOM8XGP/hzHRn7wQBi'

"$repository/scripts/install-docker.sh"
packages=()
for program in curl docker-registry jq; do
    command -v $program >/dev/null || packages+=("$program")
done
install_packages "${packages[@]}"

scratch=$(mktemp -d)
use_servers "$scratch" 0
registry=127.0.0.1:$(client_port 0)
image=$registry/some-owner/stele
page=$scratch/page
artifacts=$scratch/artifacts

# Removes the names of the images, so that the next step has to load or pull them.
forget_images() {
    docker images --format '{{.Repository}}:{{.Tag}}' --filter reference=stele-release --filter="reference=$image"{,/etcd} |
        sed '/:<none>$/d' | xargs --no-run-if-empty docker rmi >/dev/null
}
finish() {
    local code=$?
    # make repeats a SIGTERM that its process group has received.
    trap '' TERM
    stop_server 0
    forget_images || code=1
    stop_daemon
    rm -rf "$scratch"
    exit $code
}
trap finish EXIT
trap 'echo "FAILED: $BASH_COMMAND" >&2' ERR

start_registry() {
    echo "$USER_NAME:$TOKEN_HASH" >"$scratch/users"
    cat >"$scratch/registry.yaml" <<END
version: 0.1
storage: {filesystem: {rootdirectory: "$scratch/registry"}}
auth: {htpasswd: {realm: rehearsal, path: "$scratch/users"}}
http: {addr: "$registry"}
END
    printf '%s\n' docker-registry serve "$scratch/registry.yaml" >"$scratch/command0"
    launch 0
    until_ok ask_registry ''
}

ask_registry() {
    curl --silent --show-error --fail --noproxy '*' --user "$USER_NAME:$TOKEN" \
        --header 'Accept: application/vnd.docker.distribution.manifest.list.v2+json' "http://$registry/v2/$1"
}
manifest() { ask_registry "some-owner/stele/manifests/$1"; }
floating_tags() { manifest latest && manifest drop-in; }
# Prints a checksum of each file that the registry and the page have.
uploads() { find "$scratch/registry" "$page" -type f -exec sha256sum {} + | sort; }
# page_says VERSION FIELD
page_says() { jq ".$2" "$page/v$1/release.json"; }

# setting JOB KEY: prints that value from the job's part of the workflow, which must have it once.
setting() {
    local values
    values=$(git -C "$scratch/origin" show HEAD:.github/workflows/release.yml |
        sed -n "/^  $1:\$/,/^\$/s/^ *\(- \)\?$2: //p")
    if [[ -z $values || $values == *$'\n'* ]]; then
        echo "the job $1 must have one \`$2\` that the rehearsal can read, but has: $values" >&2
        return 1
    fi
    echo "$values"
}

# run_job JOB EVENT REF_TYPE REF_NAME [VARIABLE=VALUE]...: does in a new clone what a runner does. The
# artifacts are downloaded before the job `publish`, and uploaded after `build`.
run_job() {
    local clone=$scratch/clone command path
    command=$(setting "$1" run) || return
    path=$(setting "$1" path) || return
    rm -rf "$clone"
    git -c advice.detachedHead=false clone --quiet --depth 1 --branch "$4" "file://$scratch/origin" "$clone" || return

    if [[ $1 == publish ]]; then cp -r "$artifacts" "$clone/$path" || return; fi
    env --chdir "$clone" -u CARGO_TARGET_DIR -u MAKEFLAGS -u MAKELEVEL -u OPTIONS -u ARCHITECTURES \
        CI=true GITHUB_ACTIONS=true GITHUB_REPOSITORY=Some-Owner/Stele GITHUB_ACTOR=$USER_NAME GITHUB_SHA="$commit" \
        GITHUB_EVENT_NAME="$2" GITHUB_REF_TYPE="$3" GITHUB_REF_NAME="$4" "${@:5}" bash -ec "$command" </dev/null || return
    if [[ $1 == build ]]; then cp -r "$clone/$path" "$artifacts"; fi
}

# build EVENT REF_TYPE REF_NAME
build() {
    local variables=("STELE_TARGET=$target" "RUNTIME_IMAGE=$BASE")
    [[ -z $option ]] || variables+=('MAKEFLAGS=cargo_test=echo\ NOT\ RUN:\ cargo\ test')
    run_job build "$@" "${variables[@]}"
}

# publish EVENT REF_TYPE REF_NAME: as on a new machine, Docker has no login and none of the images.
publish() {
    forget_images || return
    run_job publish "$@" REGISTRY="$registry" GH_TOKEN=$TOKEN DOCKER_CONFIG="$(mktemp -d -p "$scratch")" \
        PATH="$scratch/bin:$PATH" STELE_TEST_PAGE="$page"
}

# stand_in VERSION ARCHITECTURE: replaces the artifacts of that architecture. No two are the same.
stand_in() {
    local built=$artifacts/$2 variant
    rm -rf "$built"
    mkdir -p "$built/packages"
    printf '%s\n' "etcd Version: $etcd_version" "stele Version: $1" >"$built/version"
    date +%s%N >"$built/packages/stele_$1_$2.deb"
    env --chdir "$built/packages" sha256sum "stele_$1_$2.deb" >"$built/packages/SHA256SUMS"

    for variant in "$2" "drop-in-$2"; do
        printf 'FROM scratch\nCOPY packages /%s\n' "$variant" |
            BUILDX_NO_DEFAULT_ATTESTATIONS=1 docker build --quiet --platform "linux/$2" --tag "stele-release:$variant" \
                --file - "$built" >/dev/null
    done
    docker save --output "$built/images.tar" stele-release:{,drop-in-}"$2"
}

# release_stand_ins VERSION
release_stand_ins() {
    git -C "$scratch/origin" update-ref "refs/tags/v$1" HEAD
    stand_in "$1" amd64
    stand_in "$1" arm64
    publish push tag "v$1" >/dev/null
}

mkdir "$page" "$scratch/registry" "$scratch/bin"
ln -s "$repository/tests/package/gh.sh" "$scratch/bin/gh"
# Unlike Docker's other commands, this one needs a flag for a registry on loopback without TLS.
cat >"$scratch/bin/docker" <<END
#!/bin/sh
[ "\$1" != manifest ] || set -- "\$@" --insecure
exec '$(command -v docker)' "\$@"
END
chmod +x "$scratch/bin/docker"

# The clones share the target directory, and their test programs contain their paths. With other
# settings, these programs get other file names, so they do not replace those of the repository.
mkdir "$scratch/.cargo"
printf '%s\n' '[profile.quick.package.stele]' 'codegen-units = 8' >"$scratch/.cargo/config.toml"

start_daemon "$scratch"
make_base_image "$scratch"
start_registry

git init --quiet --bare --initial-branch main "$scratch/origin"
git -C "$scratch/origin" fetch --quiet --no-tags --depth 1 "$repository" HEAD:main
commit=$(git -C "$scratch/origin" rev-parse HEAD)
version=$(git -C "$scratch/origin" show HEAD:Cargo.toml | sed -n '0,/^version = /s/^version = "\(.*\)"/\1/p')
if [[ -n ${STELE_BINARY:-} ]]; then
    equals "the version of $STELE_BINARY" "$version" "$("$tested" --version | sed -n 's/^stele Version: //p')"
fi
for name in REGISTRY GH_TOKEN; do setting publish $name >/dev/null; done

git -C "$scratch/origin" update-ref refs/tags/v0.0.1 HEAD
fails_with "a wrong tag" "Cargo.toml has the version $version" build push tag v0.0.1
pass "a tag that is not the version stops the build"

git -C "$scratch/origin" update-ref "refs/tags/v$version" HEAD
build push tag "v$version"
equals "the uploads of a build" "" "$(uploads)"
pass "the build"
etcd_version=$("$tested" --version | sed -n 's/^etcd Version: //p')
tag=${etcd_version}_stele$version

fails_with "one architecture" "$other is missing" publish push tag "v$version"
stand_in 0.0.1 "$other"
fails_with "another version" "the binary for $other has the version 0.0.1" publish push tag "v$version"
stand_in "$version" "$other"
echo damage >>"$artifacts/$other/packages/stele_${version}_$other.deb"
fails_with "a damaged package" "did NOT match" publish push tag "v$version"
equals "the uploads of incomplete builds" "" "$(uploads)"
pass "an incomplete build publishes nothing"

stand_in "$version" "$other"
publish workflow_dispatch branch main
publish workflow_dispatch tag "v$version"
equals "the uploads of manual runs" "" "$(uploads)"
pass "a manual run publishes nothing, even on a tag"

identity=(-c user.name=test -c user.email=test@localhost)
correction=$(git -C "$scratch/origin" "${identity[@]}" commit-tree --no-gpg-sign -p HEAD -m correction 'HEAD^{tree}')
git -C "$scratch/origin" update-ref "refs/tags/v$version" "$correction"
fails_with "a moved tag" "has been moved" publish push tag "v$version"
equals "the uploads for a moved tag" "" "$(uploads)"
pass "a run publishes nothing after its tag has been moved"

# This tag is annotated, unlike those of the stand-ins.
git -C "$scratch/origin" "${identity[@]}" tag --force --no-sign --message release "v$version" HEAD >/dev/null
for call in api 'release create'; do
    STELE_TEST_FAILING=$call fails_with "a failure of gh $call" "planted failure" publish push tag "v$version"
    equals "the uploads after a failure of gh $call" "" "$(uploads)"
done
STELE_TEST_FAILING='release edit' fails_with "a failure of the last step" "planted failure" publish push tag "v$version"
equals "a draft after a failure" true "$(page_says "$version" draft)"
failed_list=$(manifest "$tag")
# A repeated workflow builds other files.
stand_in "$version" "$other"
publish push tag "v$version"
equals "a draft after the repetition" false "$(page_says "$version" draft)"
[[ $(manifest "$tag") != "$failed_list" ]]
cmp {"$artifacts/$other/packages","$page/v$version/files"}"/stele_${version}_$other.deb"
pass "a failed run shows no page, and its repetition replaces its files and images"

export PATH=$target/reference:$PATH
forget_images
docker --config "$scratch/user" login "$registry" --username $USER_NAME --password-stdin <<<$TOKEN
for name in "$tag" "$tag-drop-in"; do
    contains "the release's notes" "\`$image:$name\`" "$(page_says "$version" notes)"
    equals "the architectures of $name" 'amd64 arm64' "$(manifest "$name" | jq -r '.manifests[].platform.architecture' | xargs)"
    docker --config "$scratch/user" pull --quiet "$image:$name"
    "$repository/tests/package/container.sh" "$tested" "$image:$name"
done
entry_point() { docker image inspect --format '{{range .Config.Entrypoint}}{{.}}{{end}}' "$1"; }
equals "the entry point of the default image" entry "$(entry_point "$image:$tag")"
equals "the entry point of drop-in" '' "$(entry_point "$image:$tag-drop-in")"
pass "both pulled images run the tested binary, and answer the README's calls"

contains "the release's notes" "\`$image/etcd:$tag\`" "$(page_says "$version" notes)"
equals "the image for kubeadm" "$(manifest "$tag-drop-in")" "$(ask_registry "some-owner/stele/etcd/manifests/$tag")"
docker --config "$scratch/user" pull --quiet "$image/etcd:$tag"
pass "drop-in also has the name that kubeadm needs"

files=$page/v$version/files
env --chdir "$files" sha256sum --check SHA256SUMS
equals "the files with a checksum" "$(cd "$files" && printf '%s\n' stele* | sort)" "$(cut -c 67- "$files/SHA256SUMS" | sort)"
name=stele-$version-linux-$architecture
tar --extract --to-stdout --file "$files/$name.tar.gz" "$name/bin/stele" | cmp "$tested" -
"$repository/tests/package/container.sh" "$tested" --volume "$files:/downloads:ro" "$BASE" \
    sh -c "apt install --yes /downloads/stele_${version}_$architecture.deb && exec stele"
pass "the archive has the tested binary, and the installed .deb runs it and answers the README's calls"

published=$(uploads)
fails_with "a repetition" "published already" release_stand_ins "$version"
equals "the uploads after a repetition" "$published" "$(uploads)"
pass "a published release stays as it is"

if [[ $version != *-* ]]; then
    equals "the floating tags" "$(manifest "$tag" && manifest "$tag-drop-in")" "$(floating_tags)"
fi
release_stand_ins 99.10.0
newest=$(manifest "${etcd_version}_stele99.10.0" && manifest "${etcd_version}_stele99.10.0-drop-in")
equals "the floating tags after a newer release" "$newest" "$(floating_tags)"
equals "the newest page" 'true false' "$(page_says 99.10.0 latest) $(page_says 99.10.0 prerelease)"
for version in 99.11.0-rc.1 99.9.1; do
    release_stand_ins $version
    manifest "${etcd_version}_stele$version" >/dev/null
    equals "the floating tags after $version" "$newest" "$(floating_tags)"
    equals "$version is the latest" false "$(page_says $version latest)"
done
equals "a prerelease" true "$(page_says 99.11.0-rc.1 prerelease)"
pass "only the newest release moves the floating tags, and no prerelease does"

[[ -z ${STELE_BINARY:-} ]] || echo "NOT RUN for STELE_BINARY: make portable, tests/package/portable.sh"
[[ -z $option ]] || echo "NOT RUN with $option: make crash differential. This is no complete rehearsal."
echo "the rehearsal: $passed passed, 0 failed"
