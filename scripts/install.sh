#!/usr/bin/env bash
# Installs a built server with its manual, proto files, completions and unit file. Needs no Rust.
#
#   [DESTDIR=...] [PREFIX=/usr/local] scripts/install.sh BINARY
#
# This script runs the binary to generate the manual pages. For a cross build, set STELE_HOST_BINARY
# to a stele binary that runs on this machine.
set -euo pipefail
repository=$(dirname "${BASH_SOURCE[0]}")/..
binary=${1:?the binary to install}
prefix=${PREFIX:-/usr/local}
root=${DESTDIR:-}$prefix
stele=${STELE_HOST_BINARY:-$(realpath "$binary")}
umask 022

# write PATH: copies standard input to that file.
write() { mkdir -p "$root/${1%/*}" && cat >"$root/$1"; }

install -D "$binary" "$root/bin/stele"
# Keep these links out of PREFIX/bin, where they would replace an etcd that is still in use.
mkdir -p "$root/lib/stele/bin"
ln -sf ../../../bin/stele "$root/lib/stele/bin/etcd"
ln -sf ../../../bin/stele "$root/lib/stele/bin/etcdutl"
unit=$(<"$repository/docs/stele.service")
write lib/systemd/system/stele.service <<<"${unit//\/usr\/local/"$prefix"}"
# The unit's options may have secrets, and the manual of 0.7.0 left them readable by all.
options=${DESTDIR:-}/etc/default/stele
if [[ -O $options && $(stat --dereference --format %a "$options") == 644 ]]; then chmod 600 "$options"; fi
"$stele" man --out-dir "$root/share/man/man1"
"$stele" completion bash | write share/bash-completion/completions/stele
"$stele" completion zsh | write share/zsh/site-functions/_stele
"$stele" completion fish | write share/fish/vendor_completions.d/stele.fish
install -D -m 0644 -t "$root/share/doc/stele" "$repository"/{LICENSE,*.md}
# The folders keep their places, so that the manual's links work.
manual=$(realpath "$root/share/doc/stele")
cd "$repository"
cp -r --parents --no-preserve=mode docs proto examples docker/monitoring "$manual"

# The pages also link to single files in other folders, and some of those files are pages too.
mapfile -t pages < <(find ./*.md docs examples -name '*.md')
declare -A copied
for ((next = 0; next < ${#pages[@]}; next++)); do
    page=${pages[next]}
    while read -r file; do
        [[ -f $file && ! $file =~ ^(\.\.|docs|examples)/ && -z ${copied[$file]:-} ]] || continue
        copied[$file]=yes
        install -D -m 0644 "$file" "$manual/$file"
        [[ $file != *.md ]] || pages+=("./$file")
    done < <(grep -oE '\]\([^)#]+' "$page" | sed "s|^](|${page%/*}/|" |
        xargs --no-run-if-empty --delimiter '\n' realpath -m --relative-to .)
done
