#!/bin/sh
# Bitnami's chart runs this before each upgrade. It removes the members whose pods will be deleted.
set -eu
sleep "${ETCD_PREUPGRADE_START_DELAY:-0}"
exec members prune
