// A demo of scheduler.go: runs one copy of the scheduler, submits jobs, and prints their assignments.
// docs/use/clients.md has the commands that build it, and examples/README.md its variables.
package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// The demo fails if a job waits for this long.
const patience = 2 * time.Minute

func main() {
	client, err := Connect(cmp.Or(os.Getenv("STELE_ENDPOINT"), "localhost:2379"), os.Getenv("STELE_USER"), os.Getenv("STELE_PASSWORD"))
	if err != nil {
		log.Fatal(err)
	}
	name := cmp.Or(os.Getenv("STELE_SCHEDULER"), "demo")
	scheduler := Scheduler{Client: client, Name: name, TTLSeconds: seconds("STELE_TTL", "30"), Decide: chooseWorker}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	if duration := time.Duration(seconds("STELE_SECONDS", "1")) * time.Second; duration > 0 {
		go func() {
			defer stop()
			for end := time.Now().Add(duration); time.Now().Before(end); {
				if err := runJob(ctx, client, name); err != nil && ctx.Err() == nil {
					log.Fatal(err)
				}
			}
		}()
	}
	if err := scheduler.Run(ctx); ctx.Err() == nil {
		log.Fatal(err)
	}
}

// chooseWorker passes the token on, so that a worker can refuse the orders of a former leader.
func chooseWorker(job *mvccpb.KeyValue, token int64) []byte {
	return fmt.Appendf(nil, "worker-%d, token %d", job.ModRevision%3, token)
}

// runJob submits a job, and waits for its assignment.
func runJob(ctx context.Context, client *Client, name string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, patience, errors.New("no leader has assigned the job"))
	defer cancel()
	job := rand.Text()
	queued, assigned := []byte(name+"/queue/"+job), []byte(name+"/assigned/"+job)

	// The compares make this write safe to repeat, even after the job has left the queue.
	submit := &pb.TxnRequest{
		Compare: []*pb.Compare{createdAt(queued, 0), createdAt(assigned, 0)},
		Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: queued}}}},
	}
	if _, err := call(ctx, client, client.kv.Txn, submit, callTimeout); err != nil {
		return err
	}
	for {
		sleep(ctx, 100*time.Millisecond)
		found, err := call(ctx, client, client.kv.Range, &pb.RangeRequest{Key: assigned}, callTimeout)
		if err != nil {
			return err
		}
		if len(found.Kvs) > 0 {
			fmt.Printf("job %s: %s\n", job, found.Kvs[0].Value)
			return nil
		}
	}
}

func seconds(variable, otherwise string) int64 {
	text := cmp.Or(os.Getenv(variable), otherwise)
	number, err := strconv.ParseUint(text, 10, 31)
	if err != nil {
		log.Fatalf("%s is %q, but must be a whole number of seconds", variable, text)
	}
	return int64(number)
}
