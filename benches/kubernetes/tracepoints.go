// Counts the system calls of processes with the kernel's tracepoints. The kernel only adds to a
// counter, and never stops a thread as it does for strace.

package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
	"stele.dev/benches/proc"
)

const tracingDir = "/sys/kernel/tracing"

// tracer has one open counter for each tracepoint and thread. A counter includes the threads that
// its thread starts later, and keeps its value when they exit.
type tracer []int

var errThreadsChanged = errors.New("threads started or exited while their counters were opened")

func trace(pids []int, tracepoints ...string) (t tracer, err error) {
	// The members are idle, so a second attempt is rare.
	for range 10 {
		if err = t.open(pids, tracepoints); err == nil {
			return t, nil
		}
		if t.close(); !errors.Is(err, errThreadsChanged) {
			break
		}
	}
	return nil, err
}

func (t *tracer) open(pids []int, tracepoints []string) error {
	threads, err := proc.ThreadIDs(pids...)
	if err != nil {
		return err
	}
	for _, name := range tracepoints {
		text, err := os.ReadFile(tracingDir + "/events/" + name + "/id")
		if err != nil {
			return fmt.Errorf("%w; run as root, after `mount -t tracefs none %s`", err, tracingDir)
		}
		event := unix.PerfEventAttr{Type: unix.PERF_TYPE_TRACEPOINT, Bits: unix.PerfBitInherit}
		event.Size = uint32(unsafe.Sizeof(event))
		if event.Config, err = strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64); err != nil {
			return err
		}
		for _, id := range threads {
			counter, err := unix.PerfEventOpen(&event, id, -1, -1, unix.PERF_FLAG_FD_CLOEXEC)
			if errors.Is(err, unix.ESRCH) {
				return errThreadsChanged
			} else if err != nil {
				return fmt.Errorf("perf_event_open of %s: %w; it needs root or CAP_PERFMON", name, err)
			}
			*t = append(*t, counter)
		}
	}
	later, err := proc.ThreadIDs(pids...)
	if err == nil && !slices.Equal(threads, later) {
		return errThreadsChanged
	}
	return err
}

func (t tracer) read() (reading, error) {
	var total uint64
	for _, counter := range t {
		var value [8]byte
		if _, err := unix.Read(counter, value[:]); err != nil {
			return nil, fmt.Errorf("reading a tracepoint's counter: %w", err)
		}
		total += binary.NativeEndian.Uint64(value[:])
	}
	return reading{0: float64(total)}, nil
}

func (t *tracer) close() {
	for _, counter := range *t {
		unix.Close(counter)
	}
	*t = nil
}
