# Generates clients with the commands of docs/use/clients.md. Source it in the repository's root.
# shellcheck shell=bash
source tests/support/page.sh

venv=$(realpath -m "${CARGO_TARGET_DIR:-target}")/clients/generated
export PYTHONDONTWRITEBYTECODE=1

# run_go_block NUMBER FOLDER: runs a block of the Go recipe, with that folder in place of the page's.
run_go_block() {
    local commands
    commands=$(code_block docs/use/clients.md 'Generate a Go client' "$1")
    eval "${commands//\/tmp\/app/$2}"
}

# build_go_example FOLDER: builds bin/app in a folder that has the generated code. It needs no C library.
build_go_example() {
    cp examples/generated-client/* "$1"
    go -C "$1/go.etcd.io/etcd/api/v3" mod init go.etcd.io/etcd/api/v3
    go -C "$1/go.etcd.io/etcd/server/v3" mod init go.etcd.io/etcd/server/v3
    CGO_ENABLED=0 go -C "$1" build -mod=mod -o bin/ .
}

# generate_python FOLDER: also puts a Python with gRPC on the PATH. Unlike the page's, its packages are
# pinned, and kept for the next run.
generate_python() {
    local commands
    [[ -x $venv/bin/pip ]] || python3 -m venv "$venv"
    PATH=$venv/bin:$PATH
    pip install --quiet --disable-pip-version-check --requirement tests/clients/generated/requirements.txt
    commands=$(code_block docs/use/clients.md 'Generate a client' 1 | sed -n '/grpc_tools.protoc/,$p')
    eval "${commands//\/tmp\/client/$1}"
}

# build_typescript_example FOLDER: generates the client, and checks the example's types while compiling it.
build_typescript_example() {
    local commands
    commands=$(code_block docs/use/clients.md 'Generate a TypeScript client' 1)
    npm_config_prefer_offline=true npm_config_audit=false npm_config_fund=false npm_config_ignore_scripts=true \
        bash -euc "${commands//\/tmp\/ts-client/$1}"
}

# add_go_probe FOLDER: adds the package ./probe to the example's module in that folder.
add_go_probe() {
    mkdir "$1/probe"
    cp tests/clients/generated/probes/probe.go examples/generated-client/scheduler.go "$1/probe"
}
