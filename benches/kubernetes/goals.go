// What the target turns must reach in the races. Goals apply to the medians of the runs.

package main

import (
	"errors"
	"fmt"
	"math"
	"strings"

	"stele.dev/benches/report"
)

type goal struct {
	text string
	// The limit then applies to the value with turns, in per cent of stele's value without them.
	isRelative bool
	isMet      func(value float64) bool
}

var (
	fewRefusals = goal{"below 1", false, func(percent float64) bool { return percent < 1 }}
	fairShare   = goal{"at least 20", false, func(percent float64) bool { return percent >= 20 }}
	halfTheRate = goal{"at least 50", false, func(percent float64) bool { return percent >= 50 }}
	// A swap waits for at most three turns of 100 ms. The rest is for the swap itself.
	boundedSwap   = goal{"at most 350", false, func(millis float64) bool { return millis <= 350 }}
	mostOfTheRate = goal{"at least 60", true, func(percent float64) bool { return percent >= 60 }}
	// A quarter allows for noise. A wait for another client's swap would about double the latency.
	sameLatency = goal{"at most 125", true, func(percent float64) bool { return percent <= 125 }}
)

// reportWithGoal reports a value of any target. Only that of the target turns is judged.
func (t *trial) reportWithGoal(label string, g *goal, value float64) {
	row := t.findings.add(t.cluster.Target.Name, label, "", []float64{value})
	row.goal = g
}

// judge returns a line for each goal, and an error for each missed one.
func (f findings) judge(title string) (string, error) {
	var lines strings.Builder
	var misses []error
	for _, row := range f {
		if row.goal == nil || row.runs["turns"] == nil {
			continue
		}
		if row.goal.isRelative && row.runs["stele"] == nil {
			fmt.Fprintf(&lines, "not judged without the target stele: %s\n", row.label)
			continue
		}

		label := row.label
		value := row.medianOf("turns")
		if row.goal.isRelative {
			label += ", in % of stele without turns"
			value = 100 * report.Ratio(value, row.medianOf("stele"))
		}

		text := fmt.Sprintf("%s: %s (goal: %s)", label, report.Number(value), row.goal.text)
		if row.goal.isMet(value) {
			fmt.Fprintf(&lines, "met     %s\n", text)
		} else {
			fmt.Fprintf(&lines, "MISSED  %s\n", text)
			misses = append(misses, fmt.Errorf("%s: the target turns has missed a goal: %s", title, text))
		}
	}
	return lines.String(), errors.Join(misses...)
}

// medianOf is NaN if any run has no value. NaN meets no goal.
func (row finding) medianOf(target string) float64 {
	var values []float64
	for _, run := range row.runs[target] {
		if math.IsNaN(run[0]) {
			return math.NaN()
		}
		values = append(values, run[0])
	}
	return report.Median(values)
}
