module app

go 1.26.0

require (
	go.etcd.io/etcd/api/v3 v3.0.0
	go.etcd.io/etcd/server/v3 v3.0.0
	google.golang.org/grpc v1.83.2
	google.golang.org/protobuf v1.36.12
)

// The generated packages have etcd's import paths. docs/use/clients.md generates these folders.
replace (
	go.etcd.io/etcd/api/v3 => ./go.etcd.io/etcd/api/v3
	go.etcd.io/etcd/server/v3 => ./go.etcd.io/etcd/server/v3
)
