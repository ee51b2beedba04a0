// What an operator needs from a full store, measured after the load has stopped.

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"stele.dev/benches/launcher"
)

type afterwards struct {
	// From kill -9 of all members until each answers a linearizable get.
	RestartSeconds  float64 `json:"restart_seconds"`
	SnapshotSeconds float64 `json:"snapshot_seconds"`
	SnapshotBytes   float64 `json:"snapshot_bytes"`
	// From the start of a new learner until it serves the last revision.
	JoinSeconds float64 `json:"join_seconds"`
	// The store without history, after a defragmentation.
	CompactedBytes float64 `json:"compacted_bytes"`
}

func measureAfterwards(ctx context.Context, c *cluster, acknowledged int64, isCold bool) (*afterwards, error) {
	a := &afterwards{}
	if err := c.Stop(0, syscall.SIGKILL); err != nil {
		return nil, err
	}
	if isCold {
		if err := errors.Join(c.SyncFiles(), c.Evict()); err != nil {
			return nil, err
		}
	}
	begun := time.Now()
	if err := c.Start(ctx); err != nil {
		return nil, err
	}
	a.RestartSeconds = time.Since(begun).Seconds()
	revision, err := c.AwaitGet(ctx, 0, 0)
	if err != nil {
		return nil, err
	}
	if revision < acknowledged {
		return nil, fmt.Errorf("revision %d was acknowledged, but after kill -9 the store has %d", acknowledged, revision)
	}
	client, err := c.Connect(ctx, 0)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	if err := a.snapshot(ctx, client); err != nil {
		return nil, fmt.Errorf("reading a snapshot: %w", err)
	}
	if err := a.join(ctx, c, client, revision); err != nil {
		return nil, fmt.Errorf("adding a member: %w", err)
	}
	if err := a.compact(ctx, c); err != nil {
		return nil, fmt.Errorf("compacting the store: %w", err)
	}
	return a, nil
}

func (a *afterwards) snapshot(ctx context.Context, client *clientv3.Client) error {
	begun := time.Now()
	length, err := discardSnapshot(ctx, client)
	a.SnapshotSeconds, a.SnapshotBytes = time.Since(begun).Seconds(), float64(length)
	return err
}

// discardSnapshot reads a snapshot to its end, and returns its length.
func discardSnapshot(ctx context.Context, client *clientv3.Client) (int64, error) {
	response, err := client.SnapshotWithVersion(ctx)
	if err != nil {
		return 0, err
	}
	defer response.Snapshot.Close()
	return io.Copy(io.Discard, response.Snapshot)
}

func (a *afterwards) join(ctx context.Context, c *cluster, client *clientv3.Client, revision int64) error {
	id, err := c.AddLearner(ctx, client)
	if err != nil {
		return err
	}
	begun := time.Now()
	if err := c.StartLearner(ctx, revision); err != nil {
		return err
	}
	a.JoinSeconds = time.Since(begun).Seconds()
	return c.RemoveLearner(ctx, client, id)
}

func (a *afterwards) compact(ctx context.Context, c *cluster) error {
	// A start removes the snapshot that stele has kept from the join, which would count as store.
	if err := c.Stop(0, syscall.SIGKILL); err != nil {
		return err
	}
	if err := c.Start(ctx); err != nil {
		return err
	}
	client, err := c.Connect(ctx, 0)
	if err != nil {
		return err
	}
	defer client.Close()
	// A new revision, so that this compaction cannot repeat the last one of the load.
	put, err := client.Put(ctx, "health", "")
	if err != nil {
		return err
	}
	if _, err := client.Compact(ctx, put.Header.Revision, clientv3.WithCompactPhysical()); err != nil {
		return err
	}
	if err := c.awaitIdle(ctx); err != nil {
		return err
	}
	for member := range c.Size {
		if _, err := client.Defragment(ctx, c.ClientAddress(member)); err != nil {
			return err
		}
		// stele responds at once, and works in the background.
		err := launcher.Retry(ctx, launcher.StartPatience, func(ctx context.Context) error { return c.checkDefragmented(ctx, member) })
		if err != nil {
			return err
		}
	}
	// A server may delete the old files gradually.
	return launcher.Retry(ctx, launcher.StartPatience, func(ctx context.Context) (err error) {
		before := a.CompactedBytes
		launcher.Sleep(ctx, 5*time.Second)
		if a.CompactedBytes, err = c.UsedBytes(launcher.StoreFolder); err == nil && (before == 0 || a.CompactedBytes < before) {
			return errors.New("the store is still shrinking")
		}
		return err
	})
}

func (c *cluster) checkDefragmented(ctx context.Context, member int) error {
	count, err := c.metric(ctx, member, "etcd_disk_backend_defrag_duration_seconds_count")
	if err == nil && count == 0 {
		return errors.New("the defragmentation has not finished")
	}
	return err
}
