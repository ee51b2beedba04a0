// A runaway client, which overwrites keys below its own prefix as fast as the server lets it.

package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"stele.dev/benches/launcher"
)

const (
	neighbourPrefix     = "/runaway/"
	neighbourWriters    = 4
	neighbourKeys       = 256
	neighbourValueBytes = 64 << 10
	// Without a pause, refused writers would take the cores from the server and the other client.
	// With it they still offer 26 MB a second.
	pauseAfterRefusal = 10 * time.Millisecond
)

// limitNeighbour sets the rate as an operator would.
func (c *cluster) limitNeighbour(ctx context.Context, rate string) error {
	// The server refuses the command until it knows that all members support it.
	return launcher.Retry(ctx, 15*time.Second, func(context.Context) error {
		command := c.Target.Tool(ctx, "etcdctl", "quota", "set", neighbourPrefix, "--write-rate", rate, "--endpoints", c.ClientURL(0))
		command.Args = append(command.Args, c.ClientFlags...)
		if output, err := command.CombinedOutput(); err != nil {
			return fmt.Errorf("%v: %w: %s", command, err, output)
		}
		return nil
	})
}

// runNeighbour writes between the two times of the load.
func runNeighbour(ctx context.Context, client *clientv3.Client, r *recorder, from, until time.Duration) {
	if !launcher.Sleep(ctx, from-r.now()) {
		return
	}
	var writers sync.WaitGroup
	for writer := range neighbourWriters {
		writers.Go(func() {
			value := make([]byte, neighbourValueBytes)
			rand.Read(value)
			for turn := writer; r.now() < until; turn += neighbourWriters {
				limited, cancel := context.WithTimeout(ctx, callTimeout)
				_, err := client.Do(limited, putOp(fmt.Sprint(neighbourPrefix, turn%neighbourKeys), value))
				cancel()
				switch {
				case err == nil:
					r.neighbourBytes.Add(neighbourValueBytes)
				case ctx.Err() != nil:
					return
				case errors.Is(err, rpctypes.ErrTooManyRequests):
					r.neighbourRefusals.Add(1)
					time.Sleep(pauseAfterRefusal)
				default:
					r.fail(fmt.Errorf("the neighbour's put: %w", err))
					return
				}
			}
		})
	}
	writers.Wait()
}
