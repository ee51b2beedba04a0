#!/usr/bin/env bash
# Installs Go, in the version that etcd and its tools need, if it is missing.
#
# The only output on stdout is the directory of the `go` binary to use.
set -euo pipefail
here=$(dirname "${BASH_SOURCE[0]}")
source "$here/apt.sh"

go_version=$(sed -n 's/^go //p' "$here/../tests/reference/go.mod")
# From this version on, Go downloads a newer toolchain by itself.
SWITCHING_GO=1.21

command -v go >/dev/null || install_packages golang-go ca-certificates

go=$(command -v go)
have=$("$go" version | sed 's/^go version go\([0-9.]*\).*/\1/')
if ! version_at_least "$have" "$go_version"; then
    if version_at_least "$have" "$SWITCHING_GO" && [[ $("$go" env GOTOOLCHAIN) != local* ]]; then
        echo "go $have will fetch the toolchain $go_version that go.mod asks for." >&2
    else
        # Toolchains are published as modules, so even an older Go can download one.
        module=golang.org/toolchain@v0.0.1-go$go_version.$("$go" env GOOS)-$("$go" env GOARCH)
        echo "go $have is older than $go_version: fetching $module." >&2
        root=$("$go" mod download -json "$module" | sed -n 's/^\t"Dir": "\(.*\)",\{0,1\}$/\1/p')
        if [[ -z $root ]]; then
            echo "go $have is too old and could not fetch $module: install Go $go_version or later." >&2
            exit 1
        fi
        # Module archives do not preserve file modes.
        chmod -R u+w "$root/bin" "$root/pkg/tool"
        chmod -R +x "$root/bin" "$root/pkg/tool"
        go=$root/bin/go
        "$go" version >&2
    fi
fi
dirname "$go"
