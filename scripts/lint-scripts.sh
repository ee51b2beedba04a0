#!/usr/bin/env bash
# Lints the shell scripts, the Python and the workflows. Installs the linters into the given
# folder if they are missing.
set -euo pipefail
tools=$(realpath -m "${1:?the folder for the linters}")
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source scripts/apt.sh
ACTIONLINT=github.com/rhysd/actionlint/cmd/actionlint@v1.7.7
PYTHON_LINTERS=(ruff==0.14.0 mypy==1.18.2)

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
"$tools/python/bin/mypy" --strict --cache-dir "$tools/mypy" tests/promise/*.py tests/clients/alerts/*.py
"$tools/python/bin/mypy" --strict --cache-dir "$tools/mypy" tests/hosts/*.py
for folder in tests/clients/{kubeadm,chart}; do
    MYPYPATH=tests/clients/kubernetes:tests/clients/kubeadm \
        "$tools/python/bin/mypy" --strict --cache-dir "$tools/mypy" "$folder"/*.py
done
"$tools/bin/actionlint" .github/workflows/*
