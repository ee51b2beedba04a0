// The connection to a cluster, as "Use three members" in docs/use/clients.md describes it.

package main

import (
	_ "embed"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	_ "google.golang.org/grpc/health" // Without this import, gRPC skips the health check.
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
)

//go:embed service-config.json
var serviceConfig string

// connect takes a gRPC target, or the members' addresses with commas between them.
func connect(target string) (*grpc.ClientConn, error) {
	// By default, gRPC waits up to two minutes before it tries a member again, which outlasts a lease.
	reconnects := backoff.DefaultConfig
	reconnects.MaxDelay = 3 * time.Second

	options := []grpc.DialOption{
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnects, MinConnectTimeout: 20 * time.Second}),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(serviceConfig),
		// A frozen member cannot report its health. Only an unanswered ping reveals it.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 2 * time.Second}),
	}
	if !strings.Contains(target, ",") {
		return grpc.NewClient(target, options...)
	}

	var addresses []resolver.Address
	for address := range strings.SplitSeq(target, ",") {
		addresses = append(addresses, resolver.Address{Addr: address, ServerName: address})
	}
	members := manual.NewBuilderWithScheme("members")
	members.InitialState(resolver.State{Addresses: addresses})
	return grpc.NewClient("members:///", append(options, grpc.WithResolvers(members))...)
}
