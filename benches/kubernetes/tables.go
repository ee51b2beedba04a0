// The tables on stdout: a row for each window, and the summary of all runs.

package main

import (
	"fmt"
	"slices"
	"strings"

	"stele.dev/benches/report"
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
		text += fmt.Sprintf("%9s", report.Number(p99(kind)(w)))
	}
	text += fmt.Sprintf("%7.1f%7.1f%8.0f%8.0f%8.0f%9s%9s%8d", w.ServerCPU, w.ClientCPU, memoryMB(w), storeMB(w),
		w.LogBytes/megabyte, report.Number(writtenPerByte(w)), report.Number(report.Ratio(w.DirtiedBytes, w.ValueBytes)), w.Failures)
	if w.HasNeighbour {
		text += fmt.Sprintf("  neighbour: %.1f MB/s, %d refused", w.NeighbourRate/megabyte, w.NeighbourRefusals)
	}
	return text + "\n"
}

// summary has a column for each series. Then come the ratios to etcd, and of a million pods to 5,000 nodes.
func summary(results []*result) string {
	all := groupRuns(results)
	var figures report.Figures
	var columns []string
	var comparisons []report.Comparison
	failed := []string{"failed runs"}
	for _, s := range all {
		column := s.label(all)
		columns = append(columns, column)
		failures := 0
		for _, r := range s.runs {
			for _, f := range figuresOf(r) {
				figures.Add(f.name, column, f.value)
			}
			if r.Failure != "" {
				failures++
			}
		}
		failed = append(failed, fmt.Sprintf("%d of %d", failures, len(s.runs)))

		if base := findSeries(all, "etcd", s.profile); base != nil && base != s {
			comparisons = append(comparisons, report.Comparison{Own: column, Base: base.label(all)})
		}
		if base := findSeries(all, s.target, "5000"); base != nil && s.profile == "million" {
			comparisons = append(comparisons, report.Comparison{Own: column, Base: base.label(all)})
		}
	}
	rows := slices.Insert(figures.Table("", columns, comparisons), 1, failed)
	return "Medians of the runs. A run's latency is that of its median window.\n\n" + report.Align(rows) + missingCounts(results) + threadTables(all)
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
				text += "\n" + report.Align(slices.Insert(rows, 0, heading))
			}
		}
	}
	return text
}
