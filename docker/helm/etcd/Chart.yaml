apiVersion: v2
# As Bitnami's chart: the services of a release keep their names.
name: etcd
description: One member or a cluster of stele, a drop-in replacement for etcd
type: application
version: 0.1.0
appVersion: "3.7.4"
kubeVersion: ">=1.27.0-0"
