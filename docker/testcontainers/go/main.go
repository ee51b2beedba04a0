// Command testcontainers starts one member with Testcontainers. The image needs no arguments.
package main

import (
	"context"
	"log"
	"net/netip"
	"os"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"
	"github.com/testcontainers/testcontainers-go"
	"github.com/testcontainers/testcontainers-go/wait"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	if err := run(context.Background(), os.Getenv("STELE_IMAGE")); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, image string) error {
	stele, err := testcontainers.Run(ctx, image,
		testcontainers.WithExposedPorts("2379/tcp"),
		testcontainers.WithHostConfigModifier(publishOnLoopback),
		testcontainers.WithWaitStrategy(wait.ForHTTP("/health").WithPort("2379/tcp")))
	defer func() {
		if err := testcontainers.TerminateContainer(stele); err != nil {
			log.Print(err)
		}
	}()
	if err != nil {
		return err
	}
	endpoint, err := stele.PortEndpoint(ctx, "2379/tcp", "http")
	if err != nil {
		return err
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}})
	if err != nil {
		return err
	}
	defer client.Close()
	_, err = client.Put(ctx, "greeting", "hello")
	return err
}

// By default, Testcontainers opens the store to other machines.
func publishOnLoopback(config *container.HostConfig) {
	config.PortBindings = network.PortMap{
		network.MustParsePort("2379/tcp"): {{HostIP: netip.MustParseAddr("127.0.0.1")}},
	}
}
