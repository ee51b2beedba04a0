// Measures and evicts the files of running members.
//
// stele takes it for the start of a copy if `member/` is listed or `member/snap/db` is opened, and
// then keeps files that it would delete (src/node/live_copy.rs). This file does neither.

package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The folders below `member/`, in etcd and in stele.
const storeFolder, logFolder = "snap", "wal"

const evictionInterval = 3 * time.Second

// eachFile skips files that the server deletes meanwhile.
func (c *cluster) eachFile(folder string, visit func(path string) error) error {
	for member := range c.size {
		root := filepath.Join(c.dataDir(member), "member", folder)
		err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
			if err == nil && entry.Type().IsRegular() {
				err = visit(path)
			}
			if errors.Is(err, fs.ErrNotExist) && (path != root || !c.target.stores()) {
				return nil
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// usedBytes counts the allocated blocks of all members, and a file with several links once.
func (c *cluster) usedBytes(folder string) (float64, error) {
	var total float64
	seen := map[uint64]bool{}
	err := c.eachFile(folder, func(path string) error {
		var status syscall.Stat_t
		if err := syscall.Lstat(path, &status); err != nil {
			return err
		}
		if !seen[status.Ino] {
			seen[status.Ino] = true
			total += float64(status.Blocks) * 512
		}
		return nil
	})
	return total, err
}

// evict drops the members' clean pages from the page cache. Linux keeps the pages that a process
// has mapped, which includes what etcd has read of its database.
func (c *cluster) evict() error {
	drop := func(path string) error {
		if c.target.isStele() && filepath.Base(path) == "db" {
			return nil
		}
		file, err := os.Open(path)
		if err != nil {
			return err
		}
		defer file.Close()
		return unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED)
	}
	if err := errors.Join(c.eachFile(storeFolder, drop), c.eachFile(logFolder, drop)); err != nil {
		return fmt.Errorf("evicting files: %w", err)
	}
	return nil
}

func (c *cluster) keepCold(ctx context.Context) {
	for sleep(ctx, evictionInterval) {
		if err := c.evict(); err != nil {
			c.abort(err)
		}
	}
}

// syncFiles writes the members' dirty pages, so that loading or copying is not counted in the run.
func (c *cluster) syncFiles() error {
	dir, err := os.Open(c.dir)
	if err != nil {
		return err
	}
	defer dir.Close()
	return unix.Syncfs(int(dir.Fd()))
}
