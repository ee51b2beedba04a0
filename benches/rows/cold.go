// Evicts the members' own files from the page cache, for --cold. The machine's other files and the
// servers' own caches stay as they are.

package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

var warnOfMappedPages = sync.OnceFunc(func() {
	fmt.Fprintln(os.Stderr, "Warning: without CAP_SYS_NICE, --cold cannot evict the database that etcd has mapped.")
})

func (c *cluster) evictFiles() {
	for _, pid := range c.Pids() {
		err := unmapPages(pid, c.Dir)
		if errors.Is(err, unix.EPERM) {
			warnOfMappedPages()
		} else if err != nil {
			fail("evicting mapped pages: %w", err)
		}
	}
	// Linux evicts only clean pages.
	check(c.SyncFiles())
	check(c.Evict())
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
