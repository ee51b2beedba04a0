// Reads from /proc what the servers and this program have used. Members are summed.

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// counters only grow, so a window is the difference of two readings.
type counters struct {
	at                           time.Time
	serverSeconds, clientSeconds float64
	// For all disks of the machine, so nothing else should write during a run.
	diskBytes float64
	// Linux's counter for the processes. It counts a whole group of cached pages each time the group
	// becomes dirty, so it is too high for a log. But other programs do not affect it.
	dirtiedBytes float64
	readBytes    float64
	threads      map[int]thread
}

type thread struct {
	name string
	threadUse
}

type threadUse struct {
	Seconds float64 `json:"cpu_seconds"`
	// Voluntary context switches.
	Sleeps float64 `json:"sleeps"`
}

// procReader keeps its first error, so that a missing number never passes as zero.
type procReader struct{ err error }

// number returns the field at this distance after the last occurrence of the label.
func (r *procReader) number(path, label string, distance int) float64 {
	text, err := os.ReadFile(path)
	if err != nil {
		r.err = cmp.Or(r.err, err)
		return 0
	}
	number, err := numberAfter(string(text), label, distance)
	if err != nil {
		r.err = cmp.Or(r.err, fmt.Errorf("%s: %w", path, err))
	}
	return number
}

func numberAfter(text, label string, distance int) (float64, error) {
	if at := strings.LastIndex(text, label); at >= 0 {
		if fields := strings.Fields(text[at+len(label):]); distance < len(fields) {
			return strconv.ParseFloat(fields[distance], 64)
		}
	}
	return 0, fmt.Errorf("no field %d after %q", distance, label)
}

// cpuSeconds adds user and system time, which follow the program's name and count in hundredths.
func (r *procReader) cpuSeconds(pid int) float64 {
	path := fmt.Sprintf("/proc/%d/stat", pid)
	return (r.number(path, ")", 11) + r.number(path, ")", 12)) / 100
}

func (c *cluster) readCounters() (counters, error) {
	var r procReader
	now := counters{at: time.Now(), threads: map[int]thread{}}
	now.clientSeconds = r.cpuSeconds(os.Getpid())
	now.diskBytes = r.number("/proc/vmstat", "\npgpgout ", 0) * 1024
	for _, p := range c.Running {
		io := fmt.Sprintf("/proc/%d/io", p.Pid)
		now.serverSeconds += r.cpuSeconds(p.Pid)
		now.dirtiedBytes += r.number(io, "\nwrite_bytes:", 0)
		now.readBytes += r.number(io, "\nread_bytes:", 0)
		r.err = cmp.Or(r.err, readThreads(p.Pid, now.threads))
	}
	return now, r.err
}

func threadIDs(pids ...int) ([]int, error) {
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

// readThreads skips threads that exit meanwhile.
func readThreads(pid int, byID map[int]thread) error {
	ids, err := threadIDs(pid)
	if err != nil {
		return err
	}
	for _, id := range ids {
		folder := fmt.Sprintf("/proc/%d/task/%d/", pid, id)
		status, err := os.ReadFile(folder + "status")
		times, timesErr := os.ReadFile(folder + "schedstat")
		if err = cmp.Or(err, timesErr); errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ESRCH) {
			continue
		} else if err != nil {
			return err
		}
		if byID[id], err = parseThread(string(status), string(times)); err != nil {
			return fmt.Errorf("%s: %w", folder, err)
		}
	}
	return nil
}

// parseThread drops a number at the end of the name.
func parseThread(status, schedstat string) (thread, error) {
	name, _, _ := strings.Cut(strings.TrimPrefix(status, "Name:\t"), "\n")
	sleeps, err := numberAfter(status, "\nvoluntary_ctxt_switches:", 0)
	nanoseconds, timesErr := numberAfter("times "+schedstat, "times", 0)
	return thread{strings.TrimRight(name, "-0123456789"), threadUse{nanoseconds / 1e9, sleeps}}, cmp.Or(err, timesErr)
}

// takePeakMemory returns the highest resident memory since the last call.
func (c *cluster) takePeakMemory() (float64, error) {
	var r procReader
	var total float64
	for _, p := range c.Running {
		total += r.number(fmt.Sprintf("/proc/%d/status", p.Pid), "VmHWM:", 0) * 1024
		r.err = cmp.Or(r.err, os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", p.Pid), []byte("5"), 0))
	}
	return total, r.err
}

// awaitIdle waits for a second in which each member uses less than a tenth of a core.
func (c *cluster) awaitIdle(ctx context.Context) error {
	return retry(ctx, startPatience, func(ctx context.Context) error {
		before, err := c.readCounters()
		sleep(ctx, time.Second)
		after, laterErr := c.readCounters()
		if after.serverSeconds-before.serverSeconds > 0.1*float64(c.size) {
			err = cmp.Or(err, errors.New("the servers are still busy without a load"))
		}
		return cmp.Or(err, laterErr)
	})
}
