// Measures and evicts the files of running members.
//
// stele takes it for the start of a copy if `member/` is listed or `member/snap/db` is opened, and
// then keeps files that it would delete (src/node/live_copy.rs). This file does neither.

package launcher

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// The folders below `member/`, in etcd and in stele.
const StoreFolder, LogFolder = "snap", "wal"

// etcd's `member/snap/db` has at least this size. stele's is a placeholder with a short text.
const minDatabaseBytes = 4096

// eachFile skips a member without a directory, and files that the server deletes meanwhile.
func (c *Cluster) eachFile(folder string, visit func(path string, info fs.FileInfo) error) error {
	for member := range c.Size {
		if _, err := os.Stat(c.DataDir(member)); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		root := filepath.Join(c.DataDir(member), "member", folder)
		err := filepath.Walk(root, func(path string, info fs.FileInfo, err error) error {
			if err == nil && info.Mode().IsRegular() {
				err = visit(path, info)
			}
			if errors.Is(err, fs.ErrNotExist) && path != root {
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

// UsedBytes counts the allocated blocks of all members, and a file with several links once.
func (c *Cluster) UsedBytes(folder string) (float64, error) {
	var total float64
	seen := map[uint64]bool{}
	err := c.eachFile(folder, func(_ string, info fs.FileInfo) error {
		status := info.Sys().(*syscall.Stat_t)
		if !seen[status.Ino] {
			seen[status.Ino] = true
			total += float64(status.Blocks) * 512
		}
		return nil
	})
	return total, err
}

// Evict drops the members' clean pages from the page cache. Linux keeps the pages that a process
// has mapped, which includes what etcd has read of its database.
func (c *Cluster) Evict() error {
	if err := errors.Join(c.eachFile(StoreFolder, evictFile), c.eachFile(LogFolder, evictFile)); err != nil {
		return fmt.Errorf("evicting files: %w", err)
	}
	return nil
}

func evictFile(path string, info fs.FileInfo) error {
	if info.Name() == "db" && info.Size() < minDatabaseBytes {
		return nil
	}
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	return unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED)
}

// SyncFiles writes the dirty pages of the members' file system.
func (c *Cluster) SyncFiles() error {
	dir, err := os.Open(c.Dir)
	if err != nil {
		return err
	}
	defer dir.Close()
	return unix.Syncfs(int(dir.Fd()))
}
