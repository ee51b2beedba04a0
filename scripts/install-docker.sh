#!/usr/bin/env bash
# Installs Docker's engine, its client, `docker compose` and debootstrap from the distribution's
# packages or conda-forge, if they are missing. scripts/docker-test.sh needs them.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/apt.sh"
COMPOSE_VERSION=5.5.1

has_compose() { [[ $(docker compose up --help 2>/dev/null) == *--wait* ]]; }
has_package() { [[ -n $(apt-cache policy "$1" 2>/dev/null | sed -n 's/^  Candidate: \([^(].*\)/\1/p') ]]; }

packages=()
if ! command -v docker >/dev/null || ! command -v dockerd >/dev/null; then
    packages+=(docker.io)
    # Since Debian 13 the client is a package of its own.
    if has_package docker-cli; then packages+=(docker-cli); fi
fi
command -v debootstrap >/dev/null || packages+=(debootstrap)
install_packages "${packages[@]}"
if has_compose; then
    exit
fi

# The Compose plugin's package name differs between distributions.
for package in docker-compose-plugin docker-compose-v2 docker-compose; do
    if has_package "$package"; then
        install_packages "$package"
        break
    fi
done
if has_compose; then
    exit
fi

# Debian 12 has only Compose 1, which knows neither `up --wait` nor a project's `name`.
if ! installer=$(command -v micromamba || command -v conda); then
    echo "This distribution has no Compose 2, so it is taken from conda-forge: install micromamba or conda." >&2
    exit 1
fi
plugins=${DOCKER_CONFIG:-$HOME/.docker}/cli-plugins
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
"$installer" create --quiet --yes --no-deps --prefix "$scratch/compose" --override-channels --channel conda-forge \
    "docker-compose=$COMPOSE_VERSION" >&2
install -D "$scratch/compose/bin/docker-compose" "$plugins/docker-compose"
docker compose version
