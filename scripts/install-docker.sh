#!/usr/bin/env bash
# Installs Docker's engine, its client, `docker compose` and debootstrap from the distribution's
# packages, if they are missing. scripts/docker-test.sh needs them.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/apt.sh"

has_package() { [[ -n $(apt-cache policy "$1" 2>/dev/null | sed -n 's/^  Candidate: \([^(].*\)/\1/p') ]]; }

packages=()
if ! command -v docker >/dev/null || ! command -v dockerd >/dev/null; then
    packages+=(docker.io)
    # Since Debian 13 the client is a package of its own.
    if has_package docker-cli; then packages+=(docker-cli); fi
fi
command -v debootstrap >/dev/null || packages+=(debootstrap)
install_packages "${packages[@]}"
if docker compose version >/dev/null 2>&1; then
    exit
fi

# The Compose plugin's package name differs between distributions. Debian 12 has only Compose v1.
for package in docker-compose-plugin docker-compose-v2 docker-compose; do
    if has_package "$package"; then
        install_packages "$package"
        break
    fi
done
if docker compose version >/dev/null 2>&1; then
    exit
fi

# Compose v1 accepts the same commands but is not a Docker plugin, so wrap it in one. A plugin must
# report its metadata, and gets its own name as the first argument.
plugins=${DOCKER_CONFIG:-$HOME/.docker}/cli-plugins
mkdir -p "$plugins"
cat >"$plugins/docker-compose" <<'PLUGIN'
#!/bin/sh
if [ "$1" = docker-cli-plugin-metadata ]; then
    echo '{"SchemaVersion": "0.1.0", "Vendor": "docker-compose 1", "Version": "1", "ShortDescription": "Docker Compose"}'
    exit
fi
shift
exec docker-compose "$@"
PLUGIN
chmod +x "$plugins/docker-compose"
docker compose version
