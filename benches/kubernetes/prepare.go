// Gives a run its data: loaded anew, or copied from the folder of --keep.
//
// Either way the run begins with a restart, so loading does not count in the servers' memory.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func prepare(ctx context.Context, o options, p profile, c *cluster, d *dataset) error {
	if o.keep == "" {
		return loadAndStop(ctx, c, d)
	}
	// The name has all that the data depends on, except for the server's build and flags.
	kept := filepath.Join(o.keep, fmt.Sprintf("%s-%s-%dpods-%dmembers-port%d-%08x",
		c.Target.Name, p.name, p.pods, c.Size, c.Port, crc32.ChecksumIEEE(samplesFile)))
	if o.hasTLS {
		kept += "-tls"
	}
	if c.link != nil {
		kept += "-link"
	}
	if p.isIncompressible {
		kept += "-incompressible"
	}
	if _, err := os.Stat(kept); err == nil {
		fmt.Printf("copying %s\n", kept)
		return copyFolder(ctx, kept, c.Dir)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := loadAndStop(ctx, c, d); err != nil {
		return err
	}
	if err := os.MkdirAll(o.keep, 0o755); err != nil {
		return err
	}
	// An interrupted copy must not look complete.
	partial, err := os.MkdirTemp(o.keep, "partial-")
	if err != nil {
		return err
	}
	if err := copyFolder(ctx, c.Dir, partial); err != nil {
		return errors.Join(err, os.RemoveAll(partial))
	}
	return os.Rename(partial, kept)
}

// copyFolder makes real copies. Deleting a linked or cloned file would cost a server less.
func copyFolder(ctx context.Context, from, to string) error {
	command := exec.CommandContext(ctx, "cp", "--archive", "--reflink=never", "--sparse=never", "--", from+"/.", to)
	if output, err := command.CombinedOutput(); err != nil {
		return fmt.Errorf("copying %s: %w: %s", from, err, output)
	}
	return nil
}

func loadAndStop(ctx context.Context, c *cluster, d *dataset) error {
	if err := c.Start(ctx); err != nil {
		return err
	}
	client, err := c.Connect(ctx, 0)
	if err != nil {
		return err
	}
	defer client.Close()
	begun := time.Now()
	for _, r := range d.all() {
		if err := r.load(ctx, client); err != nil {
			return fmt.Errorf("loading %s: %w", r.prefix, err)
		}
	}
	fmt.Printf("loaded in %.0f s\n", time.Since(begun).Seconds())
	if err := pushOutOfLog(ctx, client); err != nil {
		return err
	}
	if err := c.awaitIdle(ctx); err != nil {
		return err
	}
	return c.Stop(0, syscall.SIGTERM)
}

// pushOutOfLog makes etcd take a raft snapshot, which it does every 10,000 entries. Until then it
// would keep the large batches of the loading in memory, also after a restart.
func pushOutOfLog(ctx context.Context, client *clientv3.Client) error {
	const writers, putsPerWriter = 100, 110
	var group sync.WaitGroup
	failures := make([]error, writers)
	for writer := range writers {
		group.Go(func() {
			for put := 0; put < putsPerWriter && failures[writer] == nil; put++ {
				_, failures[writer] = client.Put(ctx, "health", "")
			}
		})
	}
	group.Wait()
	return cmp.Or(failures...)
}
