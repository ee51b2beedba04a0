#!/usr/bin/env bash
# Tests the pages of docs/ that start their own servers. All sh blocks of a page run in one shell
# and an empty directory, and each must print the text block that follows it. The page's ports are
# replaced by free ones. etcd, its tools and grpcurl must be in the path.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
source "$here/../check.sh"
source "$here/blocks.sh"
docs=$here/../../../docs
scratch=$(mktemp -d)
output=$scratch/printed
finish() {
    jobs -p | xargs --no-run-if-empty kill -9 2>/dev/null || true
    wait 2>/dev/null || true
    rm -rf "$scratch"
}
trap finish EXIT

# These wrappers pass the free ports to a server whose command line sets no ports.
mkdir "$scratch/bin"
server() {
    cat >"$scratch/bin/$1" <<END
#!/usr/bin/env bash
if [[ \$1 == --* && " \$* " != *" --listen-client-urls "* ]]; then
    set -- "\$@" --listen-client-urls "\$CLIENT_URL" --advertise-client-urls "\$CLIENT_URL"
fi
if [[ \$1 == --* && " \$* " != *" --listen-peer-urls "* ]]; then
    set -- "\$@" --listen-peer-urls "\$PEER_URL"
fi
exec -a "$1" "$2" "\$@"
END
    chmod +x "$scratch/bin/$1"
}
STELE_SERVER=$(realpath "$STELE_SERVER")
server stele "$STELE_SERVER"
server etcd "$(command -v etcd)"
export PATH=$scratch/bin:$PATH
# Without it, the guide would wait forever for its first call to succeed.
hash grpcurl

# run_page PAGE [EDIT]: runs a page, after applying the sed command EDIT to it.
run_page() {
    local page=$1 edit=${2:-} first kind='' block='' commands='' line
    first=$("$here/../../../scripts/free-ports.sh" 6)
    export CLIENT_URL=http://localhost:$first PEER_URL=http://localhost:$((first + 1))
    export ETCDCTL_ENDPOINTS=localhost:$first
    cd "$(mktemp -d "$scratch/page.XXXX")"
    echo "-- $page"
    while IFS= read -r line; do
        case $line in
        '```'?*) kind=${line#'```'} block='' ;;
        '```')
            if [[ $kind == sh ]]; then
                commands=$block
            elif [[ $kind == text ]]; then
                set +e
                check_step "$commands" "$block"
                set -e
            fi
            kind=''
            ;;
        *) [[ -z $kind ]] || block+=$line$'\n' ;;
        esac
    done < <(sed -E "$edit
        s/\b12379\b/$((first + 2))/g; s/\b12380\b/$((first + 3))/g
        s/\b22379\b/$((first + 4))/g; s/\b22380\b/$((first + 5))/g
        s/\b2379\b/$first/g; s/\b2380\b/$((first + 1))/g" "$docs/$page.md")
}

# Simulate a background job in the reader's shell. The pages' commands must neither stop this job
# nor wait for it.
sleep infinity &
other_job=$!
for page in archive backup undo moving quorum-lost tls; do
    run_page "operate/$page"
done
run_page use/guide
# The guide says that it holds for etcd too, given the proto files that it has just saved from stele.
protos="-import-path $PWD/proto -proto etcdserverpb/rpc.proto -proto v3electionpb/v3election.proto"
run_page use/guide "s/^stele --data-dir/etcd --data-dir/; s|grpcurl -|grpcurl $protos -|"
kill $other_job
"$here/runbooks.sh"
((passed > 0))
echo "pages: $passed steps passed"
