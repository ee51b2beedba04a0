// Lets channel.go take a list of addresses, where no DNS name covers all members.

package main

import (
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
)

// connect takes a gRPC target, or the members' addresses with commas between them.
func connect(endpoints string) (*grpc.ClientConn, error) {
	// etcd's tools print addresses as URLs.
	endpoints = strings.ReplaceAll(endpoints, "http://", "")
	if !strings.Contains(endpoints, ",") {
		return openChannel(endpoints)
	}

	var addresses []resolver.Address
	for address := range strings.SplitSeq(endpoints, ",") {
		addresses = append(addresses, resolver.Address{Addr: address, ServerName: address})
	}
	members := manual.NewBuilderWithScheme("members")
	members.InitialState(resolver.State{Addresses: addresses})
	return openChannel("members:///", grpc.WithResolvers(members))
}
