package main

import (
	_ "embed"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	_ "google.golang.org/grpc/health" // Without this import, gRPC skips the health check.
	"google.golang.org/grpc/keepalive"
)

//go:embed service-config.json
var serviceConfig string

// openChannel takes a target that names all members, such as dns:///stele:2379.
func openChannel(target string, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	reconnects := backoff.DefaultConfig
	reconnects.MaxDelay = 3 * time.Second

	options = append(options,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(serviceConfig),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 2 * time.Second}),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnects, MinConnectTimeout: 20 * time.Second}),
	)
	return grpc.NewClient(target, options...)
}
