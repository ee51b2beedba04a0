// Command testcontainers starts one member with Testcontainers. The image needs no arguments.
package main

import (
	"context"
	"log"
	"os"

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
