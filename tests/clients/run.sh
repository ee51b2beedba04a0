#!/usr/bin/env bash
# Starts a server in an empty directory on a free port, runs one client program against it and exits
# with that program's status.
#
#   tests/clients/run.sh go|go35|streams|python|targets|etcd3gw|patroni|browser|rust|java|
#                        javascript|protoloader|examples|coredns|etcdctl|grpcurl|tours|pages|
#                        generated|cluster|status|alerts|explore|erlang|containers
#   tests/clients/run.sh console|console-scale
#   tests/clients/run.sh secure-go|secure-python|secure-java|secure-etcdctl|secure-etcd3gw|
#                        secure-patroni|secure-browser
#
# With the prefix "secure-", the program uses TLS and logs in. STELE_CA is the CA file, and
# STELE_USER and STELE_PASSWORD are root's credentials.
#
# The program gets the server's address in STELE_ENDPOINT, and the same address as a URL in
# STELE_URL. STELE_ENDPOINTS has two addresses, separated by a comma, and STELE_SOCKET is the Unix
# socket. The command in STELE_RESTART restarts the server gracefully on the same data, and returns
# once the server is ready.
#
# STELE_SERVER is the server's binary. It may be a real etcd, which takes the same flags. Every
# program must pass against etcd too, unless it needs reflection or gRPC-Web, which etcd lacks.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
repository=$(cd "$here/../.." && pwd)
source "$repository/scripts/servers.sh"
target=${CARGO_TARGET_DIR:-$repository/target}
client=${1:?which client: see the head of tests/clients/run.sh}
is_secure=false
[[ $client != secure-* ]] || { client=${client#secure-} && is_secure=true; }
server=${STELE_SERVER:-$target/release/stele}
# The clients' package managers and compilers write their output here.
work=$target/clients
# Keep the server's data and log out of the target directory, which may be on a slow or shared disk.
scratch=$(mktemp -d)
mkdir -p "$work"
if ! command -v "$server" >/dev/null; then
    echo "run.sh: there is no server at $server (make server builds it)" >&2
    exit 1
fi

use_servers "$scratch" 0
stop() {
    stop_server 0
    rm -rf "$scratch"
}
trap stop EXIT

# The first endpoint may get TLS, so it is not the one on which the health is checked.
port=$(spare_port 0)
client_url=http://127.0.0.1:$port
options=()
if $is_secure; then
    client_url=https://127.0.0.1:$port
    certificates=$repository/tests/data/tls
    # The Go client gets short-lived tokens, to test that it renews them.
    token_ttl=300
    [[ $client != go ]] || token_ttl=2
    options=(--cert-file "$certificates/server.pem" --key-file "$certificates/server.pem"
        --auth-token-ttl "$token_ttl" --bcrypt-cost 4)
fi
second=127.0.0.1:$(client_port 0)
socket=$scratch/socket
start_server 0 "$server" --listen-client-urls "$client_url,http://$second,unix://$socket" \
    --advertise-client-urls "$client_url" "${options[@]}"

if $is_secure; then
    export STELE_CA=$certificates/users-ca.pem STELE_USER=root STELE_PASSWORD=secret
    for words in "user add $STELE_USER:$STELE_PASSWORD" "user grant-role root root" "auth enable"; do
        # shellcheck disable=SC2086
        etcdctl --endpoints "$second" $words >/dev/null
    done
    export ETCDCTL_CACERT=$STELE_CA ETCDCTL_USER=$STELE_USER:$STELE_PASSWORD
fi
export STELE_ENDPOINT=127.0.0.1:$port STELE_URL=$client_url STELE_SERVER=$server
# These timeouts are long enough for a busy machine, but still catch a hang.
export ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=60s
export STELE_ENDPOINTS=$STELE_ENDPOINT,$second STELE_SOCKET=$socket
export STELE_RESTART="$here/restart.sh $scratch"

# again COMMAND...: tries a command up to three times, because downloads sometimes fail.
again() {
    local attempt
    for attempt in 1 2 3; do
        "$@" && return
        echo "run.sh: attempt $attempt of 3 failed: $*" >&2
        sleep 5
    done
    return 1
}
run_go() { (cd "$here/$1" && go build -o "$work/$client-client" "$2") && "$work/$client-client"; }
build_examples() {
    mkdir -p "$work/examples"
    (cd "$repository/examples" && go build -o "$work/examples/" ./...)
}
run_explore() {
    build_examples && go -C "$repository/examples" test -c -o "$work/resign.test" ./resign &&
        ETCD_ENDPOINTS=$STELE_ENDPOINT run_node javascript counter.js &&
        "$here/examples/explore.sh" "$work"
}
# run_python DIRECTORY PROGRAM: runs the program in a venv with that directory's requirements.
run_python() {
    if ! [[ -x $work/$1/bin/python ]]; then
        python3 -m venv "$work/$1"
    fi
    again "$work/$1/bin/python" -m pip install --quiet --disable-pip-version-check \
        --requirement "$here/$1/requirements.txt" &&
        "$work/$1/bin/python" "$here/$1/$2"
}
run_browser() {
    mkdir -p "$work/browser"
    cp "$here/browser/package.json" "$here/browser/package-lock.json" "$work/browser"
    (cd "$work/browser" && again npm ci --silent --no-audit --no-fund) &&
        protoc -I "$repository/proto" --include_imports \
            --descriptor_set_out "$work/browser/descriptors.bin" etcdserverpb/rpc.proto &&
        node "$here/browser/main.js" "$work/browser"
}
# Copies the program to the folder in which its packages are installed, and runs it there. Node
# looks for packages next to the program.
run_node() {
    mkdir -p "$work/$1"
    cp "$here/$1"/* "$work/$1/" &&
        (cd "$work/$1" && again npm ci --silent --ignore-scripts --no-audit --no-fund) &&
        node "$work/$1/$2"
}
# These programs start their own servers, because they need different options.
run_console() {
    STELE_REPOSITORY=$repository STELE_SCREENSHOTS=${STELE_SCREENSHOTS:-$work/screenshots} \
        run_node console "$1"
}
run_java() {
    local project=$here/java output=$work/java said
    mkdir -p "$output/classes"
    # Capture Maven's output, because it prints colour codes even with --quiet.
    said=$(again mvn --quiet --batch-mode --file "$project/pom.xml" dependency:copy-dependencies \
        -DoutputDirectory="$output/lib" 2>&1) || { echo "$said" >&2 && return 1; }
    # The probe runs only outside CI, but must still compile.
    javac -d "$output/classes" -cp "$output/lib/*" "$project"/*.java "$here/generated/probes/Probe.java" &&
        java -cp "$output/classes:$output/lib/*" Main
}
run_client() {
    case $client in
    go | go35 | coredns) run_go "$client" . ;;
    streams) run_go go ./streams ;;
    python) run_python python main.py ;;
    targets) run_python python targets.py ;;
    etcd3gw) run_python gateway etcd3gw_session.py ;;
    patroni) run_python gateway patroni_nodes.py ;;
    browser) run_browser ;;
    console) run_console main.js ;;
    console-scale) run_console measure.js ;;
    java) run_java ;;
    javascript) run_node javascript main.js ;;
    protoloader)
        STELE_PROTO=$repository/proto run_node javascript protoloader.js &&
            "$here/generated/node.sh" "$work/javascript"
        ;;
    examples) build_examples && "$here/examples/main.sh" "$work/examples" ;;
    explore) run_explore ;;
    rust)
        CARGO_TARGET_DIR=$work/rust cargo run --quiet --locked --example client \
            --manifest-path "$here/rust/Cargo.toml"
        ;;
    generated) "$here/generated/main.sh" && "$here/generated/buf.sh" ;;
    etcdctl | grpcurl | tours | pages | cluster | status | alerts | erlang | containers)
        "$here/$client/main.sh"
        ;;
    *)
        echo "run.sh: no client called $client" >&2
        return 2
        ;;
    esac
}

code=0
{ run_client </dev/null 2>&1 >&3 | tee "$scratch/complaint" >&2; } 3>&1 || code=$?
if ((code != 0)); then
    echo "run.sh: the end of the server's log:" >&2
    tail -n 50 "$scratch/log0" >&2
    # Repeat the error at the end of the output, where readers look for it.
    echo "run.sh: the $client client failed with status $code, and said last:" >&2
    tail -n 40 "$scratch/complaint" >&2
fi
exit "$code"
