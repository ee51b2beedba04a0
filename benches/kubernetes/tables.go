// The tables on stdout: a row for each window, and the summary of all runs.

package main

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
)

func windowHeading() string {
	text := fmt.Sprintf("%6s%-*s%14s%24s%18s\n%6s", "", 9*len(frequentKinds), "    p99 in ms", "CPU in %", "MB", "per byte", "s")
	for _, kind := range frequentKinds {
		text += fmt.Sprintf("%9s", kind)
	}
	return text + fmt.Sprintf("%7s%7s%8s%8s%8s%9s%9s%8s\n", "server", "client", "memory", "store", "log", "written", "dirtied", "failed")
}

func windowRow(w window) string {
	text := fmt.Sprintf("%6.0f", w.EndSeconds)
	for _, kind := range frequentKinds {
		text += fmt.Sprintf("%9s", number(p99(kind)(w)))
	}
	text += fmt.Sprintf("%7.1f%7.1f%8.0f%8.0f%8.0f%9s%9s%8d", w.ServerCPU, w.ClientCPU, memoryMB(w), storeMB(w),
		w.LogBytes/megabyte, number(writtenPerByte(w)), number(ratio(w.DirtiedBytes, w.ValueBytes)), w.Failures)
	if w.HasNeighbour {
		text += fmt.Sprintf("  neighbour: %.1f MB/s, %d refused", w.NeighbourRate/megabyte, w.NeighbourRefusals)
	}
	return text + "\n"
}

// summary has a column for each series. Then come the ratios to etcd, and of a million pods to 5,000 nodes.
func summary(results []*result) string {
	all := groupRuns(results)
	var names []string
	values := map[*series]map[string][]float64{}
	for _, s := range all {
		values[s] = map[string][]float64{}
		for _, r := range s.runs {
			for _, f := range figuresOf(r) {
				if math.IsNaN(f.value) {
					continue
				}
				if !slices.Contains(names, f.name) {
					names = append(names, f.name)
				}
				values[s][f.name] = append(values[s][f.name], f.value)
			}
		}
	}
	heading, failed := []string{""}, []string{"failed runs"}
	var pairs [][2]*series
	for _, s := range all {
		heading = append(heading, s.label(all))
		count := len(slices.DeleteFunc(slices.Clone(s.runs), func(r *result) bool { return r.Failure == "" }))
		failed = append(failed, fmt.Sprintf("%d of %d", count, len(s.runs)))
		if base := findSeries(all, "etcd", s.profile); base != nil && base != s {
			pairs = append(pairs, [2]*series{s, base})
		}
		if base := findSeries(all, s.target, "5000"); base != nil && s.profile == "million" {
			pairs = append(pairs, [2]*series{s, base})
		}
	}
	for _, pair := range pairs {
		heading = append(heading, pair[0].label(all)+" / "+pair[1].label(all))
	}
	rows := [][]string{heading, failed}
	for _, name := range names {
		row := []string{name}
		for _, s := range all {
			row = append(row, number(median(values[s][name])))
		}
		for _, pair := range pairs {
			row = append(row, number(ratio(median(values[pair[0]][name]), median(values[pair[1]][name]))))
		}
		rows = append(rows, row)
	}
	return "Medians of the runs. A run's latency is that of its median window.\n\n" + align(rows) + missingCounts(results) + threadTables(all)
}

func missingCounts(results []*result) string {
	var lines []string
	for _, r := range results {
		for name, reason := range r.NotCounted {
			lines = append(lines, "\n", fmt.Sprintf("%s: %s were not counted: %s\n", r.Target, name, reason))
		}
	}
	slices.Sort(lines)
	return strings.Join(slices.Compact(lines), "")
}

func threadTables(all []*series) (text string) {
	for _, noun := range append([]string{"call"}, sequentialKinds...) {
		for _, s := range all {
			if rows := s.threadCosts(noun); rows != nil {
				heading := []string{"threads of " + s.label(all), "CPU per " + noun + ", us", "sleeps per " + noun}
				text += "\n" + align(slices.Insert(rows, 0, heading))
			}
		}
	}
	return text
}

// align puts the first column on the left, and the others on the right.
func align(rows [][]string) string {
	widths := make([]int, len(rows[0]))
	for _, row := range rows {
		for i, cell := range row {
			widths[i] = max(widths[i], len(cell))
		}
	}
	var text strings.Builder
	for _, row := range rows {
		fmt.Fprintf(&text, "%-*s", widths[0], row[0])
		for i, cell := range row[1:] {
			fmt.Fprintf(&text, "%*s", widths[i+1]+3, cell)
		}
		text.WriteByte('\n')
	}
	return text.String()
}

// number shows about three digits.
func number(value float64) string {
	switch {
	case math.IsNaN(value):
		return "-"
	case value >= 100 || value == 0:
		return strconv.FormatFloat(value, 'f', 0, 64)
	case value >= 10:
		return strconv.FormatFloat(value, 'f', 1, 64)
	}
	return strconv.FormatFloat(value, 'f', 2, 64)
}
