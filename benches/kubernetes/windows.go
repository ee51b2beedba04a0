// Records what happens during the load, and cuts it into windows of time.
//
// A call belongs to the window in which it ends. A failed call counts with its latency too.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"stele.dev/benches/launcher"
	"stele.dev/benches/proc"
	"stele.dev/benches/report"
)

// The kinds of call, in the order of the report. The first ones are frequent enough for a p99 in
// each window. "watch" is the time from a write's planned start to its event, and "start" is how
// late the client itself began its calls. "progress" lasts until a watcher is known to be current: in
// the load of Kubernetes 1.38, that is a whole consistent list.
var (
	frequentKinds = []string{"lease", "node", "pod", "delete", "event", "get", "progress", "watch"}
	allKinds      = slices.Concat(frequentKinds, []string{"count", "page", "list", "compact", "start"})
)

// Later failures are only counted.
const maxShownFailures = 5

type window struct {
	EndSeconds float64                   `json:"end_seconds"`
	Seconds    float64                   `json:"seconds"`
	Latencies  map[string]report.Latency `json:"latencies"`
	Failures   int                       `json:"failures"`
	// CPU time is in per cent of one core.
	ServerCPU float64            `json:"server_cpu"`
	ClientCPU float64            `json:"client_cpu"`
	ThreadCPU map[string]float64 `json:"thread_cpu,omitempty"`
	// By name. A thread is missing in the window in which it exits.
	Threads map[string]proc.ThreadUse `json:"threads"`
	Counts  map[string]float64        `json:"counts"`
	// The peak within the window.
	MemoryBytes float64 `json:"memory_bytes"`
	StoreBytes  float64 `json:"store_bytes"`
	LogBytes    float64 `json:"log_bytes"`
	// The accepted values, including the neighbour's, counted once for each member.
	ValueBytes   float64 `json:"value_bytes"`
	DiskBytes    float64 `json:"disk_bytes"`
	DirtiedBytes float64 `json:"dirtied_bytes"`
	// Bytes that the servers read from the disk, per second.
	ReadRate          float64 `json:"read_rate"`
	HasNeighbour      bool    `json:"has_neighbour"`
	NeighbourRate     float64 `json:"neighbour_rate"`
	NeighbourRefusals int64   `json:"neighbour_refusals"`
}

type recorder struct {
	begun                                         time.Time
	valueBytes, neighbourBytes, neighbourRefusals atomic.Int64

	mutex sync.Mutex
	// Of the current window.
	times    map[string][]time.Duration
	failures int
	// Of the whole run.
	allFailures   int
	firstFailures []error
}

func newRecorder() *recorder { return &recorder{times: map[string][]time.Duration{}} }

// now is the time since the start of the load.
func (r *recorder) now() time.Duration { return time.Since(r.begun) }

func (r *recorder) finish(kind string, planned time.Duration) {
	now := time.Now()
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.times[kind] = append(r.times[kind], now.Sub(r.begun)-planned)
}

func (r *recorder) begin() {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.begun = time.Now()
}

func (r *recorder) fail(err error) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.failures++
	if r.allFailures++; r.allFailures <= maxShownFailures {
		r.firstFailures = append(r.firstFailures, err)
	}
}

// latency covers the current window. Its times are NaN if no such call has ended.
func (r *recorder) latency(kind string) report.Latency {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return report.LatencyOf(r.times[kind])
}

// takeWindow returns the latencies and the failures of the current window, and begins the next one.
func (r *recorder) takeWindow() (map[string][]time.Duration, int) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	times, failures := r.times, r.failures
	r.times = map[string][]time.Duration{}
	r.failures = 0
	return times, failures
}

func (r *recorder) failureCount() int {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	return r.allFailures
}

func (r *recorder) err() error {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if r.allFailures == 0 {
		return nil
	}
	return fmt.Errorf("%d calls or checks failed, beginning with:\n%w", r.allFailures, errors.Join(r.firstFailures...))
}

// meter closes one window after the other.
type meter struct {
	recorder   *recorder
	cluster    *cluster
	counts     *counts
	hasThreads bool
	last       counters
}

// counters only grow, so a window is the difference of two readings.
type counters struct {
	servers   proc.Usage
	threads   map[int]proc.Thread
	clientCPU time.Duration
	diskBytes float64
}

func (c *cluster) readCounters() (counters, error) {
	servers, serversErr := c.Usage()
	threads, threadsErr := proc.Threads(c.Pids()...)
	clientCPU, clientErr := proc.CPUTime(os.Getpid())
	diskBytes, diskErr := proc.DiskBytes()
	return counters{servers, threads, clientCPU, diskBytes}, cmp.Or(serversErr, threadsErr, clientErr, diskErr)
}

func (m *meter) begin() error {
	_, memoryErr := proc.TakePeakMemory(m.cluster.Pids()...)
	_, countsErr := m.counts.take()
	var err error
	m.last, err = m.cluster.readCounters()
	m.recorder.begin()
	return cmp.Or(memoryErr, countsErr, err)
}

func (m *meter) closeWindow() (window, error) {
	r, c := m.recorder, m.cluster
	w := window{EndSeconds: r.now().Seconds(), Latencies: map[string]report.Latency{}, ThreadCPU: map[string]float64{}}
	times, failures := r.takeWindow()
	w.Failures = failures

	now, err := c.readCounters()
	seconds, neighbourBytes := now.servers.At.Sub(m.last.servers.At).Seconds(), r.neighbourBytes.Swap(0)
	w.ServerCPU = 100 * (now.servers.CPU - m.last.servers.CPU).Seconds() / seconds
	w.ClientCPU = 100 * (now.clientCPU - m.last.clientCPU).Seconds() / seconds
	w.Seconds, w.Threads = seconds, map[string]proc.ThreadUse{}
	for id, t := range now.threads {
		sum, before := w.Threads[t.Name], m.last.threads[id]
		sum.Seconds += t.Seconds - before.Seconds
		sum.Sleeps += t.Sleeps - before.Sleeps
		if w.Threads[t.Name] = sum; m.hasThreads {
			w.ThreadCPU[t.Name] = 100 * sum.Seconds / seconds
		}
	}
	w.ValueBytes = float64((r.valueBytes.Swap(0) + neighbourBytes) * int64(c.Size))
	w.DiskBytes = now.diskBytes - m.last.diskBytes
	w.DirtiedBytes = now.servers.WrittenBytes - m.last.servers.WrittenBytes
	w.ReadRate = (now.servers.ReadBytes - m.last.servers.ReadBytes) / seconds
	w.NeighbourRate, w.NeighbourRefusals = float64(neighbourBytes)/seconds, r.neighbourRefusals.Swap(0)
	m.last = now

	var countsErr, memoryErr, storeErr, logErr error
	w.Counts, countsErr = m.counts.take()
	w.MemoryBytes, memoryErr = proc.TakePeakMemory(c.Pids()...)
	w.StoreBytes, storeErr = c.UsedBytes(launcher.StoreFolder)
	w.LogBytes, logErr = c.UsedBytes(launcher.LogFolder)
	for kind, each := range times {
		w.Latencies[kind] = report.LatencyOf(each)
	}
	return w, errors.Join(err, countsErr, memoryErr, storeErr, logErr)
}
