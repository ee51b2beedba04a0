// Reduces the windows of a run to the figures of the summary.
//
// Windows with a neighbour count only in the figures that name it. A figure that cannot be computed
// is NaN, and the summary leaves it out.

package main

import (
	"maps"
	"math"
	"slices"

	"stele.dev/benches/report"
)

const megabyte = 1e6

type figure struct {
	name  string
	value float64
}

// series is the runs of one target under one profile.
type series struct {
	target, profile string
	runs            []*result
}

func groupRuns(results []*result) []*series {
	var all []*series
	for _, r := range results {
		s := findSeries(all, r.Target, r.Profile)
		if s == nil {
			s = &series{target: r.Target, profile: r.Profile}
			all = append(all, s)
		}
		s.runs = append(s.runs, r)
	}
	return all
}

func findSeries(all []*series, target, profile string) *series {
	for _, s := range all {
		if s.target == target && s.profile == profile {
			return s
		}
	}
	return nil
}

// label names the profile only if there are several.
func (s *series) label(all []*series) string {
	if slices.ContainsFunc(all, func(other *series) bool { return other.profile != s.profile }) {
		return s.target + " " + s.profile
	}
	return s.target
}

type measure func(window) float64

func percentile(kind string, pick func(report.Latency) float64) measure {
	return func(w window) float64 {
		if l, exists := w.Latencies[kind]; exists {
			return pick(l)
		}
		return math.NaN()
	}
}

func p50(kind string) measure {
	return percentile(kind, func(l report.Latency) float64 { return l.P50 })
}
func p99(kind string) measure {
	return percentile(kind, func(l report.Latency) float64 { return l.P99 })
}

// meanLatency is over all calls of the windows.
func meanLatency(windows []window, kind string) float64 {
	var sum, calls float64
	for _, w := range windows {
		l := w.Latencies[kind]
		sum += l.Mean * float64(l.Calls)
		calls += float64(l.Calls)
	}
	return report.Ratio(sum, calls)
}

func serverCPU(w window) float64      { return w.ServerCPU }
func memoryMB(w window) float64       { return w.MemoryBytes / megabyte }
func filesMB(w window) float64        { return (w.StoreBytes + w.LogBytes) / megabyte }
func storeMB(w window) float64        { return w.StoreBytes / megabyte }
func writtenPerByte(w window) float64 { return report.Ratio(w.DiskBytes, w.ValueBytes) }

func sequentialFigures(r *result) (all []figure) {
	for _, kind := range sequentialKinds {
		windows := r.windowsOf(kind)
		all = append(all, costs(windows, kind)...)
		all = append(all, figure{"p50 of " + kind + ", ms", mean(windows, p50(kind))}, figure{"p99 of " + kind + ", ms", mean(windows, p99(kind))})
	}
	return all
}

func figuresOf(r *result) []figure {
	if r.Sequential != nil {
		return sequentialFigures(r)
	}
	if r.Upkeep != nil {
		return upkeepFigures(r)
	}
	var quiet, noisy []window
	failures := 0
	for _, w := range r.Windows {
		if failures += w.Failures; w.HasNeighbour {
			noisy = append(noisy, w)
		} else {
			quiet = append(quiet, w)
		}
	}
	if quiet == nil {
		return nil
	}
	last, values := quiet[len(quiet)-1], mean(quiet, func(w window) float64 { return w.ValueBytes })
	all := []figure{
		{"failed calls and checks", float64(failures)},
		{"server's CPU, % of a core", mean(quiet, serverCPU)},
		{"client's CPU, % of a core", mean(quiet, func(w window) float64 { return w.ClientCPU })},
		{"peak memory, MB", highest(each(quiet, memoryMB))},
		{"memory, last third / middle third", growth(quiet, memoryMB)},
		{"files at the end, MB", filesMB(last)},
		{"files, last third / middle third", growth(quiet, filesMB)},
		{"bytes written per byte, by the machine", report.Ratio(mean(quiet, func(w window) float64 { return w.DiskBytes }), values)},
		{"bytes dirtied per byte, by the server", report.Ratio(mean(quiet, func(w window) float64 { return w.DirtiedBytes }), values)},
		{"read from disk, MB/s", mean(quiet, func(w window) float64 { return w.ReadRate / megabyte })},
	}
	all = append(all, costs(quiet, "call")...)
	add := func(name string, value float64) { all = append(all, figure{name, value}) }
	if r.Kubernetes == currentKubernetes {
		add("consistent read, mean, ms", meanLatency(quiet, "get"))
		add("consistent read, median, ms", report.Median(each(quiet, p50("get"))))
		add("consistent read, p99, ms", report.Median(each(quiet, p99("get"))))
	}
	for _, kind := range allKinds {
		add("p50 of "+kind+", ms", report.Median(each(quiet, p50(kind))))
	}
	for _, kind := range allKinds {
		add("p99 of "+kind+", ms", report.Median(each(quiet, p99(kind))))
	}
	for _, kind := range frequentKinds {
		windows := each(quiet, p99(kind))
		add("p99 of "+kind+", worst window / median", report.Ratio(highest(windows), report.Median(windows)))
	}
	for _, kind := range frequentKinds {
		add("p99 of "+kind+", beside the neighbour / before", report.Ratio(report.Median(each(noisy, p99(kind))), report.Median(each(quiet, p99(kind)))))
	}
	add("neighbour's accepted writes, MB/s", mean(noisy, func(w window) float64 { return w.NeighbourRate / megabyte }))
	if a := r.Afterwards; a != nil {
		add("serves after kill -9, s", a.RestartSeconds)
		add("snapshot, s", a.SnapshotSeconds)
		add("snapshot, MB", a.SnapshotBytes/megabyte)
		add("a new member joins, s", a.JoinSeconds)
		add("compacted store, MB", a.CompactedBytes/megabyte)
		add("store at the end / compacted", report.Ratio(r.Windows[len(r.Windows)-1].StoreBytes, a.CompactedBytes))
		add("largest store / compacted", report.Ratio(highest(each(r.Windows, storeMB)), a.CompactedBytes/megabyte))
	}
	threads := map[string]float64{}
	for _, w := range quiet {
		for name, share := range w.ThreadCPU {
			threads[name] += share / float64(len(quiet))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(threads)) {
		add("CPU of threads "+name+", %", threads[name])
	}
	return all
}

// growth is 1 for a flat measure. It skips the first third, in which caches and history fill.
func growth(windows []window, m measure) float64 {
	n := len(windows)
	return report.Ratio(mean(windows[n-n/3:], m), mean(windows[n/3:n-n/3], m))
}

// each leaves out the windows in which the measure has no value.
func each(windows []window, m measure) []float64 {
	var values []float64
	for _, w := range windows {
		if value := m(w); !math.IsNaN(value) {
			values = append(values, value)
		}
	}
	return values
}

func mean(windows []window, m measure) float64 {
	values, sum := each(windows, m), 0.0
	for _, value := range values {
		sum += value
	}
	return report.Ratio(sum, float64(len(values)))
}

func highest(values []float64) float64 {
	if len(values) == 0 {
		return math.NaN()
	}
	return slices.Max(values)
}
