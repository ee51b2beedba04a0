// Divides what all members have used by the number of calls. That includes their work for watches,
// heartbeats and in the background.

package main

import (
	"maps"
	"math"
	"slices"

	"stele.dev/benches/proc"
	"stele.dev/benches/report"
)

func (w window) calls() (total float64) {
	for kind, l := range w.Latencies {
		if kind != "watch" && kind != "start" {
			total += float64(l.Calls)
		}
	}
	return total
}

func (w window) sleeps() (total float64) {
	for _, t := range w.Threads {
		total += t.Sleeps
	}
	return total
}

func perCall(windows []window, m measure) float64 {
	return report.Ratio(mean(windows, m), mean(windows, window.calls))
}

// costs uses the noun for a call in the figures' names.
func costs(windows []window, noun string) []figure {
	all := []figure{
		{noun + "s a second", report.Ratio(1, perCall(windows, func(w window) float64 { return w.Seconds }))},
		{"CPU per " + noun + ", us", perCall(windows, func(w window) float64 { return w.ServerCPU / 100 * w.Seconds * 1e6 })},
		{"sleeps per " + noun, perCall(windows, window.sleeps)},
	}
	for _, name := range []string{systemCalls, peerSegments, logSyncs, allSyncs} {
		all = append(all, figure{name + " per " + noun, perCall(windows, func(w window) float64 {
			if value, isCounted := w.Counts[name]; isCounted {
				return value
			}
			return math.NaN()
		})})
	}
	return all
}

// windowsOf returns the mix's windows without a neighbour for "call", or the window of a sequential kind.
func (r *result) windowsOf(noun string) []window {
	if noun == "call" {
		return slices.DeleteFunc(slices.Clone(r.Windows), func(w window) bool { return w.HasNeighbour })
	} else if w, exists := r.Sequential[noun]; exists {
		return []window{w}
	}
	return nil
}

// threadCosts has a row for each thread name, with the medians of the runs.
func (s *series) threadCosts(noun string) (rows [][]string) {
	names := map[string]bool{}
	var runs [][]window
	for _, r := range s.runs {
		if windows := r.windowsOf(noun); len(windows) > 0 {
			runs = append(runs, windows)
			for _, w := range windows {
				for name, t := range w.Threads {
					if t != (proc.ThreadUse{}) {
						names[name] = true
					}
				}
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		var micros, sleeps []float64
		for _, windows := range runs {
			micros = append(micros, perCall(windows, func(w window) float64 { return w.Threads[name].Seconds * 1e6 }))
			sleeps = append(sleeps, perCall(windows, func(w window) float64 { return w.Threads[name].Sleeps }))
		}
		rows = append(rows, []string{name, report.Number(report.Median(micros)), report.Number(report.Median(sleeps))})
	}
	return rows
}
