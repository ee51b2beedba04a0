# Three members, configured with flags as in etcd's documentation.
#
#   docker compose -p stele-flags -f tests/image/compose/flags.yaml up
x-member: &member
  image: ${STELE_IMAGE:-stele}

services:
  etcd-node-0:
    <<: *member
    command: >-
      /usr/local/bin/etcd --data-dir=/etcd-data --name etcd-node-0
      --initial-advertise-peer-urls http://etcd-node-0:2380 --listen-peer-urls http://0.0.0.0:2380
      --advertise-client-urls http://etcd-node-0:2379 --listen-client-urls http://0.0.0.0:2379
      --initial-cluster etcd-node-0=http://etcd-node-0:2380,etcd-node-1=http://etcd-node-1:2380,etcd-node-2=http://etcd-node-2:2380
      --initial-cluster-state new --initial-cluster-token my-etcd-token
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["data0:/etcd-data"]
  etcd-node-1:
    <<: *member
    command: >-
      /usr/local/bin/etcd --data-dir=/etcd-data --name etcd-node-1
      --initial-advertise-peer-urls http://etcd-node-1:2380 --listen-peer-urls http://0.0.0.0:2380
      --advertise-client-urls http://etcd-node-1:2379 --listen-client-urls http://0.0.0.0:2379
      --initial-cluster etcd-node-0=http://etcd-node-0:2380,etcd-node-1=http://etcd-node-1:2380,etcd-node-2=http://etcd-node-2:2380
      --initial-cluster-state new --initial-cluster-token my-etcd-token
    volumes: ["data1:/etcd-data"]
  etcd-node-2:
    <<: *member
    command: >-
      /usr/local/bin/etcd --data-dir=/etcd-data --name etcd-node-2
      --initial-advertise-peer-urls http://etcd-node-2:2380 --listen-peer-urls http://0.0.0.0:2380
      --advertise-client-urls http://etcd-node-2:2379 --listen-client-urls http://0.0.0.0:2379
      --initial-cluster etcd-node-0=http://etcd-node-0:2380,etcd-node-1=http://etcd-node-1:2380,etcd-node-2=http://etcd-node-2:2380
      --initial-cluster-state new --initial-cluster-token my-etcd-token
    volumes: ["data2:/etcd-data"]

volumes:
  data0:
  data1:
  data2:
