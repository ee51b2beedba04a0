// Records what happens during the load, and cuts it into windows of time.
//
// A call belongs to the window in which it ends. A failed call counts with its latency too.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"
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
	EndSeconds float64            `json:"end_seconds"`
	Seconds    float64            `json:"seconds"`
	Latencies  map[string]latency `json:"latencies"`
	Failures   int                `json:"failures"`
	// CPU time is in per cent of one core.
	ServerCPU float64            `json:"server_cpu"`
	ClientCPU float64            `json:"client_cpu"`
	ThreadCPU map[string]float64 `json:"thread_cpu,omitempty"`
	// By name. A thread is missing in the window in which it exits.
	Threads map[string]threadUse `json:"threads"`
	Counts  map[string]float64   `json:"counts"`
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

// latency is in milliseconds.
type latency struct {
	Calls int     `json:"calls"`
	Mean  float64 `json:"mean_ms"`
	P50   float64 `json:"p50_ms"`
	P99   float64 `json:"p99_ms"`
	Max   float64 `json:"max_ms"`
}

func latencyOf(times []time.Duration) latency {
	slices.Sort(times)
	at := func(share float64) float64 {
		return times[int(math.Ceil(share*float64(len(times))))-1].Seconds() * 1000
	}
	var sum time.Duration
	for _, each := range times {
		sum += each
	}
	mean := sum.Seconds() * 1000 / float64(len(times))
	return latency{len(times), mean, at(0.5), at(0.99), at(1)}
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
func (r *recorder) latency(kind string) latency {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	if len(r.times[kind]) == 0 {
		return latency{0, math.NaN(), math.NaN(), math.NaN(), math.NaN()}
	}
	return latencyOf(r.times[kind])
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

func (m *meter) begin() error {
	_, memoryErr := m.cluster.takePeakMemory()
	_, countsErr := m.counts.take()
	var err error
	m.last, err = m.cluster.readCounters()
	m.recorder.begin()
	return cmp.Or(memoryErr, countsErr, err)
}

func (m *meter) closeWindow() (window, error) {
	r, c := m.recorder, m.cluster
	w := window{EndSeconds: r.now().Seconds(), Latencies: map[string]latency{}, ThreadCPU: map[string]float64{}}
	times, failures := r.takeWindow()
	w.Failures = failures

	now, err := c.readCounters()
	seconds, neighbourBytes := now.at.Sub(m.last.at).Seconds(), r.neighbourBytes.Swap(0)
	w.ServerCPU = 100 * (now.serverSeconds - m.last.serverSeconds) / seconds
	w.ClientCPU = 100 * (now.clientSeconds - m.last.clientSeconds) / seconds
	w.Seconds, w.Threads = seconds, map[string]threadUse{}
	for id, t := range now.threads {
		sum, before := w.Threads[t.name], m.last.threads[id]
		sum.Seconds += t.Seconds - before.Seconds
		sum.Sleeps += t.Sleeps - before.Sleeps
		if w.Threads[t.name] = sum; m.hasThreads {
			w.ThreadCPU[t.name] = 100 * sum.Seconds / seconds
		}
	}
	w.ValueBytes = float64((r.valueBytes.Swap(0) + neighbourBytes) * int64(c.size))
	w.DiskBytes, w.DirtiedBytes = now.diskBytes-m.last.diskBytes, now.dirtiedBytes-m.last.dirtiedBytes
	w.ReadRate = (now.readBytes - m.last.readBytes) / seconds
	w.NeighbourRate, w.NeighbourRefusals = float64(neighbourBytes)/seconds, r.neighbourRefusals.Swap(0)
	m.last = now

	var countsErr, memoryErr, storeErr, logErr error
	w.Counts, countsErr = m.counts.take()
	w.MemoryBytes, memoryErr = c.takePeakMemory()
	w.StoreBytes, storeErr = c.usedBytes(storeFolder)
	w.LogBytes, logErr = c.usedBytes(logFolder)
	for kind, each := range times {
		w.Latencies[kind] = latencyOf(each)
	}
	return w, errors.Join(err, countsErr, memoryErr, storeErr, logErr)
}
