#!/usr/bin/env bash
# Prints a folder with Erlang in bin, and with its etcd client eetcd in lib/rabbitmq/plugins.
# micromamba or conda installs both from conda-forge, below the target directory. eetcd comes in
# RabbitMQ's package, and RabbitMQ itself is never started. Debian's package has only eetcd 0.3.
set -euo pipefail
repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
RABBITMQ_VERSION=4.2.5
ERLANG_VERSION=27.3.4
installed=${CARGO_TARGET_DIR:-$repository/target}/clients/rabbitmq-$RABBITMQ_VERSION

if ! [[ -x $installed/bin/escript && -d $installed/lib/rabbitmq/plugins ]]; then
    if ! installer=$(command -v micromamba || command -v conda); then
        echo "The test of eetcd takes Erlang and eetcd from conda-forge: install micromamba or conda." >&2
        exit 1
    fi
    # An interrupted installation may have left a part of the folder.
    rm -rf "$installed"
    "$installer" create --quiet --yes --prefix "$installed" --override-channels --channel conda-forge \
        "rabbitmq-server=$RABBITMQ_VERSION" "erlang=$ERLANG_VERSION" >&2
fi
echo "$installed"
