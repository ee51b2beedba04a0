#!/bin/sh
# Runs the server with Bitnami's defaults, even if none of Bitnami's variables is set.
export ALLOW_NONE_AUTHENTICATION="${ALLOW_NONE_AUTHENTICATION:-no}"
exec start-member "$@"
