// Package proc reads from the kernel what processes have used. Figures are sums over the processes.
// A missing number is an error, and never passes as zero. Linux only.
package proc

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A Usage only grows, so a measurement is the difference of two.
type Usage struct {
	At  time.Time
	CPU time.Duration
	// The file pages that were dirtied, whether or not they have reached the disk. Linux counts a whole
	// group of cached pages each time the group becomes dirty, so this is too high for a log.
	WrittenBytes float64
	// From the disk, not from the page cache.
	ReadBytes float64
}

// AddEnded adds the whole life of a process.
func (u *Usage) AddEnded(process *os.ProcessState) {
	const blockBytes = 512
	used := process.SysUsage().(*syscall.Rusage)
	u.CPU += process.UserTime() + process.SystemTime()
	u.WrittenBytes += float64(used.Oublock * blockBytes)
	u.ReadBytes += float64(used.Inblock * blockBytes)
}

// WithRunning returns the usage plus that of these processes so far.
func (u Usage) WithRunning(pids ...int) (Usage, error) {
	for _, pid := range pids {
		path := fmt.Sprintf("/proc/%d/io", pid)
		cpu, cpuErr := CPUTime(pid)
		written, writtenErr := ReadNumber(path, "\nwrite_bytes:")
		read, readErr := ReadNumber(path, "\nread_bytes:")
		if err := cmp.Or(cpuErr, writtenErr, readErr); err != nil {
			return u, err
		}
		u.CPU += cpu
		u.WrittenBytes += written
		u.ReadBytes += read
	}
	u.At = time.Now()
	return u, nil
}

// CPUTime reads the process's CPU clock. It counts nanoseconds, and /proc only ticks of 10 ms.
func CPUTime(pid int) (time.Duration, error) {
	// This is the clock's id as clock_getcpuclockid(3) computes it.
	clock := int32(^pid<<3 | 2)
	var now unix.Timespec
	if err := unix.ClockGettime(clock, &now); err != nil {
		return 0, fmt.Errorf("reading the CPU time of process %d: %w", pid, err)
	}
	return time.Duration(now.Nano()), nil
}

// DiskBytes counts the writes to all disks of the machine, so nothing else should write during a run.
func DiskBytes() (float64, error) {
	kilobytes, err := ReadNumber("/proc/vmstat", "\npgpgout ")
	return kilobytes * 1024, err
}

// The fields of /proc/PID/status for MemoryBytes. The peak is that of the resident memory.
const AnonymousMemory, PeakMemory = "RssAnon", "VmHWM"

func MemoryBytes(field string, pids ...int) (float64, error) {
	var total float64
	for _, pid := range pids {
		kilobytes, err := ReadNumber(fmt.Sprintf("/proc/%d/status", pid), "\n"+field+":")
		if err != nil {
			return 0, err
		}
		total += kilobytes * 1024
	}
	return total, nil
}

// TakePeakMemory returns the sum of the peaks since the last call, and resets them.
func TakePeakMemory(pids ...int) (float64, error) {
	total, err := MemoryBytes(PeakMemory, pids...)
	for _, pid := range pids {
		err = cmp.Or(err, os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0))
	}
	return total, err
}

// A Thread's name lacks a number at its end, so that the threads of a pool have the same name.
type Thread struct {
	Name string
	// False while it runs, waits for a core, or waits for a disk.
	IsAsleep bool
	ThreadUse
}

type ThreadUse struct {
	Seconds float64 `json:"cpu_seconds"`
	// Voluntary context switches.
	Sleeps float64 `json:"sleeps"`
}

func ThreadIDs(pids ...int) ([]int, error) {
	var ids []int
	for _, pid := range pids {
		tasks, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
		if err != nil {
			return nil, err
		}
		for _, task := range tasks {
			id, err := strconv.Atoi(task.Name())
			if err != nil {
				return nil, err
			}
			ids = append(ids, id)
		}
	}
	return ids, nil
}

// Threads returns the threads by their ids. It skips those that exit meanwhile.
func Threads(pids ...int) (map[int]Thread, error) {
	ids, err := ThreadIDs(pids...)
	if err != nil {
		return nil, err
	}
	byID := map[int]Thread{}
	for _, id := range ids {
		folder := fmt.Sprintf("/proc/%d/task/%[1]d/", id)
		status, statusErr := os.ReadFile(folder + "status")
		times, timesErr := os.ReadFile(folder + "schedstat")
		err := cmp.Or(statusErr, timesErr)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ESRCH) {
			continue
		}
		if err != nil {
			return nil, err
		}
		if byID[id], err = parseThread(string(status), string(times)); err != nil {
			return nil, fmt.Errorf("%s: %w", folder, err)
		}
	}
	return byID, nil
}

func parseThread(status, schedstat string) (Thread, error) {
	name, _, _ := strings.Cut(strings.TrimPrefix(status, "Name:\t"), "\n")
	sleeps, sleepsErr := NumberAfter(status, "\nvoluntary_ctxt_switches:")
	nanoseconds, timesErr := NumberAfter(schedstat, "")
	thread := Thread{
		Name:      strings.TrimRight(name, "-0123456789"),
		IsAsleep:  strings.Contains(status, "\nState:\tS"),
		ThreadUse: ThreadUse{nanoseconds / 1e9, sleeps},
	}
	return thread, cmp.Or(sleepsErr, timesErr)
}

// ReadNumber returns the number after the first occurrence of the label in a file.
func ReadNumber(path, label string) (float64, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	number, err := NumberAfter(string(text), label)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", path, err)
	}
	return number, nil
}

func NumberAfter(text, label string) (float64, error) {
	_, rest, _ := strings.Cut(text, label)
	var number float64
	if _, err := fmt.Sscan(rest, &number); err != nil {
		return 0, fmt.Errorf("no number after %q: %w", label, err)
	}
	return number, nil
}
