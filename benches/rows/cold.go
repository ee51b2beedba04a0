// Evicts the members' own files from the page cache, for --cold. The machine's other files and the
// servers' own caches stay as they are.
//
// stele takes it for the start of a copy if `member/` is listed or `member/snap/db` is opened, and
// then keeps files that it would delete (src/node/live_copy.rs). This file does neither.

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// etcd's `member/snap/db` has at least this size. stele's is a placeholder with a short text.
const minDatabaseBytes = 4 * KB

var warnOfMappedPages = sync.OnceFunc(func() {
	fmt.Fprintln(os.Stderr, "Warning: without CAP_SYS_NICE, --cold cannot evict the database that etcd has mapped.")
})

func (c *cluster) evictFiles() {
	for _, process := range c.processes.Running {
		err := unmapPages(process.Pid, c.dir)
		if errors.Is(err, unix.EPERM) {
			warnOfMappedPages()
		} else if err != nil {
			fail("evicting mapped pages: %w", err)
		}
	}
	for _, member := range c.members {
		for _, folder := range []string{"snap", "wal"} {
			root := filepath.Join(member.DataDir, "member", folder)
			check(filepath.WalkDir(root, evictEntry))
		}
	}
}

func evictEntry(path string, entry fs.DirEntry, err error) error {
	if err == nil && entry.Type().IsRegular() {
		err = evictFile(path)
	}
	// The member may have deleted the file meanwhile, or a row has wiped its directory.
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func evictFile(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if info.Name() == "db" && info.Size() < minDatabaseBytes {
		return nil
	}

	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	// Linux evicts only clean pages.
	if err := file.Sync(); err != nil {
		return err
	}
	return unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED)
}

// unmapPages pages out what a member has mapped of the files in dir. Linux does not evict mapped
// pages, so without this step etcd's database would stay warm, and only stele would be cold.
func unmapPages(pid int, dir string) error {
	// The kernel lists absolute paths without links.
	dir = must(filepath.EvalSymlinks(must(filepath.Abs(dir))))
	mappings := must(os.ReadFile(fmt.Sprintf("/proc/%d/maps", pid)))
	process := must(unix.PidfdOpen(pid, 0))
	defer unix.Close(process)

	for line := range strings.Lines(string(mappings)) {
		if !strings.Contains(line, dir+"/") {
			continue
		}
		var start, end uintptr
		must(fmt.Sscanf(line, "%x-%x", &start, &end))
		if err := pageOut(process, start, end); err != nil {
			return err
		}
	}
	return nil
}

// pageOut calls process_madvise(2), which handles at most 2 GiB at a time.
func pageOut(process int, start, end uintptr) error {
	for start < end {
		region := unix.RemoteIovec{Base: start, Len: int(end - start)}
		done, _, errno := unix.Syscall6(unix.SYS_PROCESS_MADVISE,
			uintptr(process), uintptr(unsafe.Pointer(&region)), 1, unix.MADV_PAGEOUT, 0, 0)
		if errno != 0 {
			return errno
		}
		start += done
	}
	return nil
}
