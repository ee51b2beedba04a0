#!/usr/bin/env bash
# Lints the shell scripts, the Python and the workflows. Installs the linters into the given
# folder if they are missing.
set -euo pipefail
tools=$(realpath -m "${1:?the folder for the linters}")
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/apt.sh
ACTIONLINT=github.com/rhysd/actionlint/cmd/actionlint@v1.7.7
PYTHON_LINTERS=(ruff==0.14.0 mypy==1.18.2 mypy-protobuf==5.1.0 types-grpcio==1.85.0.20261028
    types-protobuf==7.37.0.20261227 --requirement tests/clients/generated/requirements.txt)

packages=()
command -v shellcheck >/dev/null || packages+=(shellcheck)
python3 -c 'import ensurepip, venv' 2>/dev/null || packages+=(python3 python3-venv)
install_packages "${packages[@]}"
go=$(scripts/install-go.sh)
[[ -x $tools/bin/actionlint ]] || GOBIN=$tools/bin "$go/go" install $ACTIONLINT
[[ -x $tools/python/bin/pip ]] || python3 -m venv "$tools/python"
"$tools/python/bin/pip" install --quiet --disable-pip-version-check "${PYTHON_LINTERS[@]}"

git grep -lzE '^#!.*\b(ba)?sh$|^# shellcheck shell=' -- ':!*.md' ':!*.go' ':!*.rs' |
    xargs -0 shellcheck --external-sources --source-path=SCRIPTDIR --severity=warning
git ls-files -z '*.py' | xargs -0 "$tools/python/bin/ruff" check --no-cache
"$tools/python/bin/mypy" --strict --cache-dir "$tools/mypy" scripts/*.py tests/clients/kubernetes/*.py \
    tests/clients/kubernetes/control_plane/*.py benches/kubernetes/samples/*.py
"$tools/python/bin/mypy" --strict --cache-dir "$tools/mypy" tests/clients/alerts/*.py
for folder in tests/{hosts,coverage,mutants} .ci/runner; do
    "$tools/python/bin/mypy" --strict --cache-dir "$tools/mypy" "$folder"/*.py
done
MYPYPATH=tests/clients/kubernetes:tests/hosts "$tools/python/bin/mypy" --strict --cache-dir "$tools/mypy" tests/age/*.py
for folder in tests/clients/{kubeadm,chart}; do
    MYPYPATH=tests/clients/kubernetes:tests/clients/kubeadm \
        "$tools/python/bin/mypy" --strict --cache-dir "$tools/mypy" "$folder"/*.py
done

mkdir -p "$tools/stubs"
PATH=$tools/python/bin:$PATH python -m grpc_tools.protoc -I proto --mypy_out="quiet:$tools/stubs" \
    --mypy_grpc_out="quiet:$tools/stubs" mvccpb/kv.proto authpb/auth.proto etcdserverpb/rpc.proto \
    v3electionpb/v3election.proto
MYPYPATH=$tools/stubs "$tools/python/bin/mypy" --strict --follow-imports=silent --cache-dir "$tools/mypy" \
    examples/generated-client/*.py tests/clients/generated/{,probes/}*.py
MYPYPATH=tests/clients/kubernetes:$tools/stubs "$tools/python/bin/mypy" --strict --follow-imports=silent \
    --cache-dir "$tools/mypy" tests/clients/generated/failover/*.py

"$tools/bin/actionlint" .github/workflows/*
