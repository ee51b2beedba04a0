# `buf generate` writes a Go client to target/generated. For another language, replace the plugins:
# see docs/use/clients.md.
version: v2
inputs:
  # Only the public API. The other files in proto/stele are private.
  - directory: .
    paths:
      - proto/authpb
      - proto/etcdserverpb
      - proto/grpc/health
      - proto/mvccpb
      - proto/stele/contention.proto
      - proto/stele/faults.proto
      - proto/stele/space.proto
      - proto/v3electionpb
      - proto/v3lockpb
plugins:
  - local: [go, run, google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.12]
    out: target/generated
  - local: [go, run, google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.5.1]
    out: target/generated
