apiVersion: v2
# The same name as Bitnami's chart, so that a release's services keep their names.
name: etcd
description: One member or a cluster of stele, a drop-in replacement for etcd
type: application
version: 0.8.0
appVersion: "3.7.5"
kubeVersion: ">=1.27.0-0"
