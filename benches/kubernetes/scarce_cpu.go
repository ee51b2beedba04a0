// Members that lack CPU time: on a busy host, or with half a CPU each.

package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"stele.dev/benches/launcher"
	"stele.dev/benches/proc"
	"stele.dev/benches/report"
)

const (
	busyLoopsPerCore = 4
	swapsInFlight    = 3000
	smallValueBytes  = 256
	listedPrefix     = "listed/"
	listedKeys       = 9000
	// Single calls vary much when they wait for a core.
	deletions, listsPerDeletion = 5, 3
)

// busyHost starts the loops in the servers' session. With autogroup scheduling, loops in another
// session would together get only one share of the CPU.
func (t *trial) busyHost(ctx context.Context) error {
	if err := t.startWithoutDelays(ctx); err != nil {
		return err
	}
	// The loops end with the cluster, and at the latest by themselves.
	limit := t.options.duration + 10*time.Minute
	script := fmt.Sprintf("while ((SECONDS < %.0f)); do :; done", limit.Seconds())
	for range busyLoopsPerCore * runtime.NumCPU() {
		if err := t.cluster.Launch("busy-loop", exec.Command("bash", "-c", script)); err != nil {
			return err
		}
	}
	return t.listDeleteAndSwap(ctx)
}

func (t *trial) halfCPU(ctx context.Context) (err error) {
	c := t.cluster
	defer func() {
		// Only an empty cgroup can be removed.
		err = errors.Join(err, c.Stop(0, syscall.SIGKILL))
		for _, group := range c.cgroups {
			err = errors.Join(err, os.Remove(group))
		}
	}()
	for range c.Size {
		if err := c.addHalfCPUGroup(); err != nil {
			return fmt.Errorf("%w; run as root, or set STELE_BENCH_CGROUP to a cpu cgroup that you may write", err)
		}
	}
	if err := t.startWithoutDelays(ctx); err != nil {
		return err
	}
	if err := t.listDeleteAndSwap(ctx); err != nil {
		return err
	}

	counters := filepath.Join(c.cgroups[leader], "cpu.stat")
	throttled, throttledErr := proc.ReadNumber(counters, "nr_throttled")
	periods, periodsErr := proc.ReadNumber(counters, "nr_periods")
	t.report("the leader's throttled periods, %", "", 100*report.Ratio(throttled, periods))
	return cmp.Or(throttledErr, periodsErr)
}

// addHalfCPUGroup allows 50 ms in each of the kernel's default periods of 100 ms.
func (c *cluster) addHalfCPUGroup() error {
	root, quota := "/sys/fs/cgroup/cpu", "cpu.cfs_quota_us"
	if _, err := os.Stat(filepath.Join(root, quota)); err != nil {
		root, quota = "/sys/fs/cgroup", "cpu.max"
	}
	group, err := os.MkdirTemp(cmp.Or(os.Getenv("STELE_BENCH_CGROUP"), root), "bench-")
	if err != nil {
		return err
	}
	c.cgroups = append(c.cgroups, group)
	return os.WriteFile(filepath.Join(group, quota), []byte("50000"), 0o644)
}

// inCgroup enters the group before the server starts, because servers size their thread pools by it.
func inCgroup(group string, command *exec.Cmd) *exec.Cmd {
	const enter = `echo $$ >"$0/cgroup.procs" && exec "$@"`
	return exec.Command("sh", append([]string{"-c", enter, group}, command.Args...)...)
}

// startWithoutDelays uses default options, loopback and the real disk. The simulated link and disks
// run in this program, so they would also wait for a core.
func (t *trial) startWithoutDelays(ctx context.Context) error {
	c := t.cluster
	c.link, c.disks = nil, nil
	c.Flags = slices.DeleteFunc(c.Flags, func(flag string) bool { return flag == launcher.LargeQuotaFlag })
	if err := c.Start(ctx); err != nil {
		return err
	}
	_, err := c.LeadFromFirst(ctx)
	return err
}

// listDeleteAndSwap swaps last, because a faster server makes more swaps and so has more history.
func (t *trial) listDeleteAndSwap(ctx context.Context) error {
	client, err := t.cluster.Connect(ctx, leader)
	if err != nil {
		return err
	}
	defer client.Close()

	r := newRecorder()
	r.begin()
	for range deletions {
		if err := listAndDelete(ctx, client, r); err != nil {
			return err
		}
	}
	for _, kind := range []string{"list", "deletion"} {
		times := r.latency(kind)
		t.report(fmt.Sprintf("%s of %d keys: median, slowest, ms", kind, listedKeys), "", times.P50, times.Max)
	}

	r.begin()
	var writers sync.WaitGroup
	for writer := range swapsInFlight {
		writers.Go(func() { keepSwapping(ctx, client, r, fmt.Sprint("swapped/", writer), t.options.duration) })
	}
	writers.Wait()
	swaps := r.latency("swap")
	t.report(fmt.Sprintf("%d swaps in flight: median, p99, ms", swapsInFlight), "", swaps.P50, swaps.P99)
	t.report("swaps per second", "", float64(swaps.Calls-r.failureCount())/r.now().Seconds())
	t.report("failed calls", "", showFailures(r))
	return nil
}

func listAndDelete(ctx context.Context, client *clientv3.Client, r *recorder) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := putListedKeys(ctx, client); err != nil {
		return err
	}

	for range listsPerDeletion {
		begun := r.now()
		list, err := client.Get(ctx, listedPrefix, clientv3.WithPrefix())
		if err != nil {
			return err
		}
		r.finish("list", begun)
		if len(list.Kvs) != listedKeys {
			return fmt.Errorf("a list has %d of %d keys", len(list.Kvs), listedKeys)
		}
	}

	begun := r.now()
	deletion, err := client.Delete(ctx, listedPrefix, clientv3.WithPrefix())
	if err != nil {
		return err
	}
	r.finish("deletion", begun)
	if deletion.Deleted != listedKeys {
		return fmt.Errorf("a deletion has removed %d of %d keys", deletion.Deleted, listedKeys)
	}
	return nil
}

func putListedKeys(ctx context.Context, client *clientv3.Client) error {
	// etcd's default for --max-txn-ops.
	const batchSize = 128
	var puts []clientv3.Op
	for number := range listedKeys {
		puts = append(puts, putOp(fmt.Sprint(listedPrefix, number), smallRandomValue()))
	}
	for batch := range slices.Chunk(puts, batchSize) {
		if _, err := client.Txn(ctx).Then(batch...).Commit(); err != nil {
			return err
		}
	}
	return nil
}

// keepSwapping also records failed swaps and those that end late. They are the slowest ones.
func keepSwapping(ctx context.Context, client *clientv3.Client, r *recorder, key string, duration time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, duration+callTimeout)
	defer cancel()
	put := putOp(key, smallRandomValue())
	var revision int64
	for ctx.Err() == nil && r.now() < duration {
		begun := r.now()
		isUnchanged := clientv3.Compare(clientv3.ModRevision(key), "=", revision)
		response, err := client.Txn(ctx).If(isUnchanged).Then(put).Else(clientv3.OpGet(key)).Commit()
		r.finish("swap", begun)
		switch {
		case err != nil:
			r.fail(err)
		case response.Succeeded:
			revision = response.Header.Revision
		default:
			// A swap that has timed out may have been applied.
			r.fail(fmt.Errorf("%s no longer has revision %d", key, revision))
			for _, pair := range response.Responses[0].GetResponseRange().Kvs {
				revision = pair.ModRevision
			}
		}
	}
}

func smallRandomValue() []byte {
	value := make([]byte, smallValueBytes)
	rand.Read(value)
	return value
}
