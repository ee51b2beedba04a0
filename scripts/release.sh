#!/usr/bin/env bash
# The two jobs of .github/workflows/release.yml. `make release-rehearsal` runs them without GitHub.
#
#   scripts/release.sh build FOLDER     writes the tested packages and images to FOLDER/ARCHITECTURE
#   scripts/release.sh publish FOLDER   publishes those of all architectures, if a tag was pushed
#
# `build` compiles the server once, for this machine's CPU, unless STELE_BINARY names a ready one. It
# needs no credentials. `publish` needs REGISTRY and GH_TOKEN. Both read GitHub's own variables.
#
# The release page appears last. Until then, a repeated run replaces all that an earlier one has
# uploaded, so packages and images always come from one build. After that, a run refuses to publish.
set -euo pipefail
usage='usage: scripts/release.sh build|publish FOLDER'
job=${1:?$usage}
folder=$(realpath -m "${2:?$usage}")
cd "$(dirname "${BASH_SOURCE[0]}")/.."

PUBLISHED_ARCHITECTURES=(amd64 arm64)
# The images' name until they are pushed.
LOCAL_IMAGE=stele-release

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

die() {
    echo "release.sh: $1" >&2
    exit 1
}

# require_version VERSION WHERE: a run on a tag must be a run on the tag of that version.
require_version() {
    if [[ $GITHUB_REF_TYPE == tag && $GITHUB_REF_NAME != "v$1" ]]; then
        die "the tag is $GITHUB_REF_NAME, but $2 has the version $1; tag a commit with v and its version"
    fi
}

build() {
    local architecture target binary out
    require_version "$(sed -n '0,/^version = /s/^version = "\(.*\)"/\1/p' Cargo.toml)" Cargo.toml
    architecture=$(dpkg --print-architecture)
    target=$(make --silent target-directory)
    binary=${STELE_BINARY:-$target/portable/$architecture/stele}
    out=$folder/$architecture
    export PATH=$target/reference:$PATH STELE_REFERENCE_ETCD=$target/reference/etcd

    make dist-test etcd ARCHITECTURES="$architecture"
    rm -rf "$out"
    mkdir -p "$out"
    cp -r "$target/dist" "$out/packages"
    "$binary" --version >"$out/version"

    # CI tests a quicker build, so the main checks run again on the one that users get.
    make crash differential STELE_BINARY="$binary"
    test_packages "$out/packages" "$binary"
    build_images "$architecture" "$binary"
    docker save --output "$out/images.tar" "$LOCAL_IMAGE:$architecture" "$LOCAL_IMAGE:drop-in-$architecture"
}

# test_packages FOLDER BINARY: leaves the archive's files in the scratch folder, for the images.
test_packages() {
    local as_root=(env)
    ((EUID == 0)) || as_root=(sudo)

    mkdir "$scratch/archive"
    tar --extract --file "$1"/*.tar.gz --directory "$scratch/archive" --strip-components 1
    cmp "$2" "$scratch/archive/bin/stele"
    dpkg-deb --extract "$1"/*.deb "$scratch/deb"
    cmp "$2" "$scratch/deb/usr/bin/stele"
    "${as_root[@]}" STELE_REFERENCE_ETCD="$STELE_REFERENCE_ETCD" tests/package/debian.sh "$1"/*.deb
}

# build_images ARCHITECTURE BINARY: builds both images from the archive's files, and tests them.
build_images() {
    local image
    export STELE_IMAGE=$LOCAL_IMAGE:$1 STELE_DROP_IN_IMAGE=$LOCAL_IMAGE:drop-in-$1
    scripts/install-docker.sh
    # With an attestation, Docker 29 makes each image a list, which `docker manifest` refuses.
    BUILDX_NO_DEFAULT_ATTESTATIONS=1 \
        scripts/wrap-image.sh "$scratch"/archive/{bin/stele,bin/etcdctl,share/doc/stele/NOTICES}

    for image in "$STELE_IMAGE" "$STELE_DROP_IN_IMAGE"; do
        # The Dockerfile only warns if it cannot install them.
        docker run --rm "$image" test -s /etc/ssl/certs/ca-certificates.crt ||
            die "$image has no root certificates; see the warning of its build"
        tests/package/container.sh "$2" "$image"
    done
    COMPOSE_PROJECT_NAME=$LOCAL_IMAGE tests/image/drop-in.sh
}

publish() {
    local version etcd_version image tag is_draft is_latest=false is_prerelease=false newest
    gather
    version=$(sed -n 's/^stele Version: //p' "$scratch/version")
    etcd_version=$(sed -n 's/^etcd Version: //p' "$scratch/version")
    # A registry allows no capital letters in a name.
    image=${REGISTRY:?must name the registry}/${GITHUB_REPOSITORY,,}
    # kubeadm takes the tag for the version of etcd.
    tag=${etcd_version}_stele$version

    if [[ $GITHUB_EVENT_NAME != push || $GITHUB_REF_TYPE != tag ]]; then
        echo "Nothing is published, because no pushed tag has started this run. The image would be $image:$tag."
        return
    fi

    require_unmoved_tag
    export GH_REPO=$GITHUB_REPOSITORY
    # Unlike `gh release view`, the list tells a missing release from a failed request.
    is_draft=$(gh api --paginate "repos/$GH_REPO/releases" --jq ".[] | select(.tag_name == \"v$version\") | .draft")
    if [[ $is_draft == *false* ]]; then
        die "v$version is published already, and stays as it is; if its page was made by hand, delete the page and run again"
    fi

    [[ $version != *-* ]] || is_prerelease=true
    # A prerelease, or a repair of an older release, must not move the floating tags.
    newest=$(newest_release_tag)
    [[ $newest != "v$version" ]] || is_latest=true
    $is_latest || echo "The tags latest and drop-in stay as they are, because the highest release tag is ${newest:-missing}."

    docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
    [[ -z $is_draft ]] || gh release delete "v$version" --yes
    gh release create "v$version" --draft --verify-tag --prerelease=$is_prerelease --title "stele $version" \
        --notes "Images: \`$image:$tag\`, \`$image:$tag-drop-in\`, and for kubeadm \`$image/etcd:$tag\`. CHANGELOG.md lists the changes." \
        "$scratch"/page/*

    # Users can see each step from here on.
    push_image "$image:$tag" ''
    push_image "$image:$tag-drop-in" drop-in-
    # kubeadm appends /etcd to the repository that it is given.
    push_image "$image/etcd:$tag" drop-in-
    if $is_latest; then
        push_list "$image:latest" "$image:$tag"
        push_list "$image:drop-in" "$image:$tag-drop-in"
    fi
    gh release edit "v$version" --draft=false --latest=$is_latest
}

# Checks what the builds have left, loads their images, and puts the page's files into one folder.
gather() {
    local architecture built
    mkdir "$scratch/page"
    for architecture in "${PUBLISHED_ARCHITECTURES[@]}"; do
        built=$folder/$architecture
        [[ -d $built ]] || die "$built is missing; run the job \`build\` on an $architecture machine first"
        require_version "$(sed -n 's/^stele Version: //p' "$built/version")" "the binary for $architecture"
        cp "$built/version" "$scratch"

        env --chdir "$built/packages" sha256sum --check SHA256SUMS
        cp "$built"/packages/stele* "$scratch/page"
        cat "$built/packages/SHA256SUMS" >>"$scratch/page/SHA256SUMS"
        docker load --input "$built/images.tar"
    done
}

# A run keeps its commit when the tag is moved to a correction, and must not publish the faulty build.
require_unmoved_tag() {
    local tagged
    # An annotated tag has a second line, with its commit.
    tagged=$(git ls-remote origin "refs/tags/$GITHUB_REF_NAME"{,'^{}'})
    if [[ $tagged != *"$GITHUB_SHA"* ]]; then
        die "this run has built $GITHUB_SHA, but $GITHUB_REF_NAME has been moved or deleted; only the run of the tag's commit publishes"
    fi
}

# Asks the repository itself, because the workflow's clone has only its own tag.
newest_release_tag() {
    git ls-remote --tags --refs --sort=version:refname origin |
        sed -En 's|.*refs/tags/(v[0-9]+\.[0-9]+\.[0-9]+)$|\1|p' | tail -n 1
}

# push_image NAME VARIANT: pushes each architecture as NAME-ARCHITECTURE, and their list as NAME.
push_image() {
    local architecture
    for architecture in "${PUBLISHED_ARCHITECTURES[@]}"; do
        docker tag "$LOCAL_IMAGE:$2$architecture" "$1-$architecture"
        docker push --quiet "$1-$architecture"
    done
    push_list "$1" "$1"
}

# push_list NAME PREFIX: gives one name to the pushed images PREFIX-ARCHITECTURE.
push_list() {
    docker manifest create "$1" "${PUBLISHED_ARCHITECTURES[@]/#/$2-}"
    docker manifest push --purge "$1"
}

case $job in
build) build ;;
publish) publish ;;
*) die "unknown job $job; $usage" ;;
esac
