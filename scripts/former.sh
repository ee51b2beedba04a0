# shellcheck shell=bash
# Names the former release and unpacks its source, for `make upgrade`.

# After a release, set this to its commit.
FORMER=7e2d26e9b2f451ed1b33865775a54bd890b5bfaa

# unpack_former FOLDER: replaces the folder with the release's source, as the package stele-former.
unpack_former() {
    if ! git cat-file -e "$FORMER^{commit}" 2>/dev/null; then
        echo "The former release, commit ${FORMER:0:7}, is not in this copy's git history. In a shallow clone," \
            "run 'git fetch --unshallow'. For 'make upgrade', a binary in STELE_FORMER_BINARY also does." >&2
        return 1
    fi
    rm -rf "$1"
    mkdir -p "$1"
    git archive "$FORMER" | tar --extract --touch --directory "$1"
    # With the same names, cargo would mix up the outputs of this package and of the current one.
    sed -i 's/^name = "stele"$/name = "stele-former"/' "$1"/Cargo.{toml,lock}
    sed -i 's/^\[lib\]$/&\nname = "stele"/' "$1/Cargo.toml"

    # With today's settings for the dependencies, both builds share them.
    local settings='/^\[profile\.quick\.package\]/,/^$/'
    sed -i "${settings}d" "$1/Cargo.toml"
    sed -n "${settings}p" Cargo.toml >>"$1/Cargo.toml"
}
