// The table of one condition: a column for each target, with the medians of its runs.

package main

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"stele.dev/benches/launcher"
	"stele.dev/benches/report"
)

const findingsLegend = "R is a round trip between members, and S a sync of a healthy disk. Both are medians under the load.\n"

type findings []finding

type finding struct {
	label, minimum string
	// By target, the values of each run. All runs have the same number of values.
	runs map[string][][]float64
	// Nil if the row only informs.
	goal *goal
}

// minimumOf holds for any member of three, if clocks are not trusted. A get must hear from a second
// member, and a write must also be durable there. Raft adds a round trip to a follower's writes.
func minimumOf(kind string) string {
	if kind == "get" {
		return "R"
	}
	return "R + S"
}

func (f *findings) add(target, label, minimum string, values []float64) *finding {
	at := slices.IndexFunc(*f, func(row finding) bool { return row.label == label })
	if at < 0 {
		at = len(*f)
		*f = append(*f, finding{label: label, minimum: minimum, runs: map[string][][]float64{}})
	}
	runs := (*f)[at].runs
	runs[target] = append(runs[target], values)
	return &(*f)[at]
}

func (f findings) table(title string, targets []launcher.Target) string {
	rows := [][]string{{title, "minimum"}}
	for _, t := range targets {
		rows[0] = append(rows[0], t.Name)
	}
	for _, row := range f {
		cells := []string{row.label, row.minimum}
		for _, t := range targets {
			cells = append(cells, cellOf(row.runs[t.Name]))
		}
		rows = append(rows, cells)
	}

	hasMinimum := slices.ContainsFunc(f, func(row finding) bool { return row.minimum != "" })
	if !hasMinimum {
		for i, cells := range rows {
			rows[i] = slices.Delete(cells, 1, 2)
		}
	}
	return report.Align(rows)
}

func cellOf(runs [][]float64) string {
	if len(runs) == 0 {
		return "-"
	}
	var parts []string
	for i := range runs[0] {
		var values []float64
		for _, run := range runs {
			values = append(values, run[i])
		}
		if middle := report.Median(values); middle == math.Trunc(middle) {
			parts = append(parts, fmt.Sprintf("%.0f", middle))
		} else {
			parts = append(parts, report.Number(middle))
		}
	}
	return strings.Join(parts, ", ")
}
