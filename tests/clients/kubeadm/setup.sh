# shellcheck shell=bash
# Provides the programs, images and namespaces for the nodes of nodes.py. Sourced by the tests of kubeadm
# and of the chart, whose first argument is the directory of `make etcd`.
#
# Kubernetes comes from conda-forge, and containerd, runc and the network plugins from Debian. Docker
# builds the images, without a registry. STELE_SERVER or STELE_BINARY names another build of stele.
#
# No port, mount or process outlasts a run. A failed run leaves the nodes' files, with their logs in
# var/log, in a folder below kubernetes/ in the target directory.
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/../../.." && pwd)
source "$repository/scripts/apt.sh"
source "$repository/scripts/docker.sh"
reference=$(realpath "${1:?the directory of real etcd and etcdctl}")
target=$(realpath -m "${CARGO_TARGET_DIR:-$repository/target}")
server=$(realpath -m "${STELE_SERVER:-${STELE_BINARY:-$target/release/stele}}")
# The nodes get these images.
images=()

die() {
    echo "$*" >&2
    exit 1
}

# Installs the container runtime, and creates the folder `work` and the nodes' cgroup.
prepare() {
    local missing=() pair cgroups
    ((EUID == 0)) || die "run this as root, because each node gets its own network and mounts"
    [[ -x $server ]] || die "there is no server at $server (make server builds it)"
    cgroups=$(findmnt --first-only --noheadings --types cgroup2 --output TARGET) ||
        die "the kubelet needs cgroups of version 2, which are not mounted here"

    "$repository/scripts/install-docker.sh"
    for pair in python3 openssl curl iptables containerd runc ip:iproute2 pgrep:procps \
        /usr/lib/cni/ptp:containernetworking-plugins; do
        command -v "${pair%:*}" >/dev/null || missing+=("${pair#*:}")
    done
    install_packages "${missing[@]}"

    umask 022
    mkdir -p "$target/kubernetes"
    work=$(mktemp -d "$target/kubernetes/run-XXXXXX")
    cgroup=$cgroups/stele-${work##*/}
    mkdir "$work/shared" "$cgroup"
    trap finish EXIT
    cp "$server" "$work/shared/stele"
    start_daemon "$work"
    make_base_image "$work"
}

finish() {
    # make repeats a SIGTERM that its process group has received.
    trap '' TERM
    stop_daemon
    # After a signal, the nodes may still run.
    echo 1 >"$cgroup/cgroup.kill"
    while grep --quiet 'populated 1' "$cgroup/cgroup.events"; do sleep 0.2; done
    find "$cgroup" -depth -type d -delete
}

# from_conda FOLDER PACKAGE...: installs the packages into that folder below kubernetes/, once.
from_conda() {
    [[ ! -d $target/kubernetes/$1/bin ]] || return 0
    command -v micromamba >/dev/null || die "install micromamba, which installs ${*:2}"
    micromamba create --quiet --yes --no-deps --prefix "$target/kubernetes/$1" --channel conda-forge "${@:2}" >&2
}

# add_kubernetes VERSION: installs that release, and builds the images that its kubeadm asks for.
add_kubernetes() {
    local programs=$target/kubernetes/nodes-$1/bin names image name release
    from_conda "nodes-$1" kubernetes-{server,node,client}="$1"
    names=$("$programs/kubeadm" config images list --kubernetes-version "$1" --image-repository k8s.test)
    for image in $names; do
        name=$(basename "${image%:*}")
        case $name in
        kube-apiserver | kube-controller-manager | kube-scheduler) add_image "$image" "$programs/$name" "/usr/local/bin/$name" ;;
        pause) add_image "$image" "$repository/tests/clients/kubeadm/node/pause" /pause ;;
        etcd)
            release=${image#*:}
            release=${release%-*}
            "$repository/scripts/fetch-etcd.sh" "$reference" "$release"
            add_image "$image" "$reference/etcd-$release" /usr/local/bin/etcd
            ;;
        esac
    done
}

# add_image NAME PROGRAM PATH: an image whose entry point is that program, at that path.
add_image() {
    install -D "$2" "$work/context/program"
    printf 'FROM %s\nCOPY program %s\nENTRYPOINT ["%s"]\n' "$BASE" "$3" "$3" >"$work/context/Dockerfile"
    docker build --quiet --tag "$1" "$work/context" >/dev/null
    images+=("$1")
}

# add_stele SOURCES NAME [DROP_IN_NAME]: the real images of those sources, around the tested server.
add_stele() {
    STELE_IMAGE=$2 STELE_DROP_IN_IMAGE=${3:-} RUNTIME_IMAGE=$BASE env --chdir "$1" \
        "$repository/scripts/wrap-image.sh" "$server" "$reference/etcdctl" /dev/null >/dev/null
    images+=("${@:2}")
}

# run_with_nodes PYTHON_PROGRAM [ARGUMENT]...: its network leads only to the nodes that it starts.
run_with_nodes() {
    local name
    docker save --output "$work/shared/images.tar" "${images[@]}"

    # The caller's settings could point a program to another cluster.
    for name in "${!ETCD@}" "${!HELM_@}" "${!KUBE@}" {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY; do
        unset "$name"
    done
    export KUBECONFIG=$work/cp1/etc/kubernetes/admin.conf KUBECACHEDIR=$work/cache
    export HELM_CACHE_HOME=$work/helm HELM_CONFIG_HOME=$work/helm HELM_DATA_HOME=$work/helm

    setpriv --pdeathsig KILL unshare --net --mount --pid --mount-proc --kill-child \
        python3 -B "$1" --work "$work" --cgroup "$cgroup" "${@:2}" || die "failed; the nodes' files are in $work"
    rm -rf --one-file-system "$work"
}

export PYTHONPATH=$repository/tests/clients/kubernetes:$repository/tests/clients/kubeadm
