#!/bin/sh
# Versions 6 to 10 of Bitnami's chart run this before a pod stops. The pod leaves the cluster,
# and joins as a new member if it starts again.
case ${ETCD_DISABLE_PRESTOP-} in
1 | [Yy][Ee][Ss] | [Tt][Rr][Uu][Ee]) ;;
*) exec members quit ;;
esac
