#!/usr/bin/env bash
# Runs the buf commands of docs/use/clients.md, and checks which files they write.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
repository=$here/../../..
source "$here/../check.sh"
source "$here/../../support/page.sh"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
export npm_config_prefer_offline=true npm_config_audit=false npm_config_fund=false

# A copy shows which files the commands leave behind, also if the repository has uncommitted ones.
mkdir "$scratch/clone"
cd "$scratch/clone"
cp -r "$repository"/{.gitignore,buf.yaml,buf.gen.yaml,proto} .
git init --quiet
git add .

commands=$(code_block "$repository/docs/use/clients.md" 'Generate with buf' 1)
eval "$commands"
packages=$(find target/generated -name '*.pb.go' -printf '%h\n' | sed 's|.*/||' | sort -u | xargs)
equals 'the public packages' \
    'authpb contentionpb etcdserverpb faultspb grpc_health_v1 mvccpb spacepb v3electionpb v3lockpb' "$packages"
equals 'new files that git sees' '' "$(git ls-files --others --exclude-standard)"
pass 'buf'
