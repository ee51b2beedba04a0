# Fetches etcd's test module, go.etcd.io/etcd/tests/v3, at the version pinned in tests/reference, and
# runs commands in a network namespace. Sourced by etcd-tests.sh and etcd-robustness.sh.
# shellcheck shell=bash

repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
source "$repository/scripts/apt.sh"
target=${CARGO_TARGET_DIR:-$repository/target}
version=$(sed -n 's/.*go\.etcd\.io\/etcd\/server\/v3 \(v[0-9.]*\).*/\1/p' "$repository/tests/reference/go.mod")
suite=$target/etcd-tests/$version

die() {
    echo "${0##*/}: $*" >&2
    exit 1
}

# Checks that namespaces work, clears etcd's variables, and puts the module into $suite/tests.
prepare_suite() {
    local name
    command -v ip >/dev/null || install_packages iproute2
    isolated true || die "no namespaces can be made here, as the tests need"
    for name in "${!ETCD@}"; do unset "$name"; done
    fetch_suite
}

# suite_go ARGUMENT...: runs go in the module. With -trimpath it reuses the packages that
# build-reference.sh has compiled.
suite_go() {
    (cd "$suite/tests" && CGO_ENABLED=0 GOFLAGS="${GOFLAGS:-} -mod=mod -trimpath" go "$@")
}

# Recreates the layout of etcd's repository, with tests next to bin. The module is copied because
# the tests write into their own folders. Its replace directives are dropped because they point to
# other folders of that repository.
fetch_suite() {
    [[ -d $suite/tests ]] && return
    local archive copy=$suite/fetched
    archive=$(go mod download -json "go.etcd.io/etcd/tests/v3@$version" |
        sed -n 's/^\t"Dir": "\(.*\)",\{0,1\}$/\1/p')
    [[ -n $archive ]] || die "could not fetch go.etcd.io/etcd/tests/v3@$version"
    rm -rf "$copy"
    mkdir -p "$suite"
    cp -r "$archive" "$copy"
    chmod -R u+w "$copy"
    local folder
    while read -r folder; do
        (cd "$copy" && go mod edit -dropreplace="$folder")
    done < <(sed -n 's/^\t\(go\.etcd\.io[^ ]*\) => .*/\1/p' "$copy/go.mod")
    # Use the versions of tests/reference, or Go would compile etcd a second time.
    sed -n 's/^\t\(google\.golang\.org[^ ]*\) \(v[^ ]*\).*/-require=\1@\2/p' "$repository/tests/reference/go.mod" |
        (cd "$copy" && xargs go mod edit -toolchain=none -droprequire=go.etcd.io/etcd/cache/v3)
    # Add the checksums of etcd's modules from tests/reference.
    cat "$repository/tests/reference/go.sum" >>"$copy/go.sum"
    mv "$copy" "$suite/tests"
}

# Sets up a namespace whose only interface is loopback. Some tests find a second local address by
# looking up the default route, so loopback gets such an address and the route. resolv.conf is
# emptied so that DNS lookups fail at once instead of after five seconds.
NAMESPACE='ip link set lo up
ip address add 192.0.2.1/32 dev lo
ip route add default dev lo src 192.0.2.1
mount --bind /dev/null /etc/resolv.conf
exec "$@"'
# isolated COMMAND...: runs the command in a new namespace. When it exits, its children are killed.
isolated() {
    local as_root=()
    ((EUID == 0)) || as_root=(--user --map-root-user)
    unshare "${as_root[@]}" --net --pid --fork --kill-child --mount-proc bash -e -c "$NAMESPACE" - "$@"
}
