// Reads the members' CPU time, written bytes and memory from the kernel, and waits until their
// background work is over. All figures are sums over the members.

package main

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	pollInterval = 100 * time.Millisecond
	// A member is quiet if it writes nothing, and uses at most this much CPU time between two polls.
	// On a slow machine, the timers of an idle member take up to half of that.
	maxQuietCPU = 5 * time.Millisecond
	// Reads leave no background work behind, so this only has to give the idle rate.
	quietAfterReads = 2 * pollInterval
	// After this time, any use of the CPU counts as idle. Thousands of leases or watchers can keep a
	// member above maxQuietCPU for ever.
	maxBusyTime = 20 * time.Second
)

// A usage has the totals since the cluster's first start, across restarts.
type usage struct {
	at  time.Time
	cpu time.Duration
	// The file pages that were dirtied, whether or not they have reached the disk.
	writtenBytes int64
}

func (u *usage) addEnded(process *os.ProcessState) {
	const blockBytes = 512
	u.cpu += process.UserTime() + process.SystemTime()
	u.writtenBytes += process.SysUsage().(*syscall.Rusage).Oublock * blockBytes
}

func (c *cluster) usage() usage {
	total := c.ended
	for _, process := range c.processes.Running {
		total.cpu += cpuTime(process.Pid)
		total.writtenBytes += procField(process.Pid, "io", "write_bytes")
	}
	total.at = time.Now()
	return total
}

// cpuTime reads the process's CPU clock. It counts nanoseconds, and /proc only ticks of 10 ms.
func cpuTime(pid int) time.Duration {
	// This is the clock's id as clock_getcpuclockid(3) computes it.
	clock := int32(^pid<<3 | 2)
	var now unix.Timespec
	check(unix.ClockGettime(clock, &now))
	return time.Duration(now.Nano())
}

// settle waits until the members have been quiet for long enough: for afterWrites if they have
// written since the last wait. It returns their usage when the quiet began, and the share of a core
// that they have used since.
func (c *cluster) settle(afterWrites time.Duration) (since usage, idleRate float64) {
	since = c.usage()
	previous := since
	busyDeadline := since.at.Add(maxBusyTime)
	for {
		c.sleep(pollInterval)
		now := c.usage()
		isBusy := now.cpu-previous.cpu > time.Duration(len(c.members))*maxQuietCPU
		hasWritten := now.writtenBytes > previous.writtenBytes
		if hasWritten || isBusy && now.at.Before(busyDeadline) {
			since = now
		}
		previous = now

		enough := quietAfterReads
		if now.writtenBytes > c.settled.writtenBytes {
			enough = afterWrites
		}
		length := now.at.Sub(since.at)
		if length >= enough {
			c.settled = now
			return since, (now.cpu - since.cpu).Seconds() / length.Seconds()
		}
	}
}

func (c *cluster) resetPeakMemory() {
	for _, process := range c.processes.Running {
		path := fmt.Sprintf("/proc/%d/clear_refs", process.Pid)
		check(os.WriteFile(path, []byte("5"), 0))
	}
}

// memoryBytes returns a field of /proc/PID/status, such as RssAnon.
func (c *cluster) memoryBytes(field string) float64 {
	var totalKB int64
	for _, process := range c.processes.Running {
		totalKB += procField(process.Pid, "status", field)
	}
	return float64(totalKB * KB)
}

func procField(pid int, file, name string) int64 {
	path := fmt.Sprintf("/proc/%d/%s", pid, file)
	text := string(must(os.ReadFile(path)))
	_, rest, _ := strings.Cut(text, "\n"+name+":")
	var value int64
	if _, err := fmt.Sscan(rest, &value); err != nil {
		fail("%s has no %s", path, name)
	}
	return value
}
