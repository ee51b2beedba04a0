#!/bin/sh
# Creates the data directory, so that the caller can change its owner. The server does the rest
# of Bitnami's setup when it starts: checks, the first snapshot and the user root.
set -eu
data=${ETCD_DATA_DIR:-/bitnami/etcd/data}
[ -d "$data" ] || install -d -m 0700 "$data"
