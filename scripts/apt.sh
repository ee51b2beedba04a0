# Functions for installing Debian or Ubuntu packages. Sourced by the install scripts.
# shellcheck shell=bash

# install_packages PACKAGE...: installs without prompting. Does nothing if the list is empty.
install_packages() {
    (($# > 0)) || return 0
    if ! command -v apt-get >/dev/null; then
        echo "Missing here, and there is no apt-get to install it with: $*" >&2
        return 1
    fi
    local as_root=()
    if ((EUID != 0)); then
        if ! command -v sudo >/dev/null; then
            echo "Missing here: $*. Install it as root (apt-get install $*), then run this again." >&2
            return 1
        fi
        as_root=(sudo)
    fi
    echo "Installing: $*" >&2
    # apt-get fails while another one runs, so concurrent scripts wait for a lock on the program.
    local locked=(flock --close "$(command -v apt-get)")
    # Write to stderr, because some callers print their result on stdout.
    "${locked[@]}" "${as_root[@]}" apt-get -o Acquire::Retries=3 update --quiet --quiet >&2
    "${locked[@]}" "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive \
        apt-get -o Acquire::Retries=3 install --yes --quiet --no-install-recommends "$@" >&2 </dev/null
}

# version_at_least HAVE WANT: compares two dotted version numbers, such as 1.94.
version_at_least() { [[ $(printf '%s\n' "$2" "$1" | sort --version-sort | head -n 1) == "$2" ]]; }
