// Package report reduces the runs of a benchmark to medians and shares, and lays out its tables.
// A figure that cannot be computed is NaN, and is shown as "-".
package report

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Figures has a value for each run, by the figure's label and by the column, which is usually a target.
type Figures struct {
	// In the order of their first values.
	labels []string
	runs   map[cell][]float64
}

type cell struct{ label, column string }

// A Comparison divides the figures of one column by those of another, which is its base.
type Comparison struct{ Own, Base string }

func (c Comparison) String() string { return c.Own + "/" + c.Base }

// Add records the value of one run. It leaves out NaN.
func (f *Figures) Add(label, column string, value float64) {
	if math.IsNaN(value) {
		return
	}
	if f.runs == nil {
		f.runs = map[cell][]float64{}
	}
	if !slices.Contains(f.labels, label) {
		f.labels = append(f.labels, label)
	}
	at := cell{label, column}
	f.runs[at] = append(f.runs[at], value)
}

// Table has a heading, and a row for each label: the columns' medians, and then the ratios of medians.
func (f *Figures) Table(title string, columns []string, comparisons []Comparison) [][]string {
	heading := append([]string{title}, columns...)
	for _, c := range comparisons {
		heading = append(heading, c.String())
	}

	rows := [][]string{heading}
	for _, label := range f.labels {
		row := []string{label}
		for _, column := range columns {
			row = append(row, Number(f.median(label, column)))
		}
		for _, c := range comparisons {
			row = append(row, Number(Ratio(f.median(label, c.Own), f.median(label, c.Base))))
		}
		rows = append(rows, row)
	}
	return rows
}

func (f *Figures) median(label, column string) float64 { return Median(f.runs[cell{label, column}]) }

// Align puts the first column on the left, and the others on the right. No row may be longer than the first.
func Align(rows [][]string) string {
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

// Number shows about three digits.
func Number(value float64) string {
	switch size := math.Abs(value); {
	case math.IsNaN(value):
		return "-"
	case size >= 100 || size == 0:
		return strconv.FormatFloat(value, 'f', 0, 64)
	case size >= 10:
		return strconv.FormatFloat(value, 'f', 1, 64)
	case size >= 0.1:
		return strconv.FormatFloat(value, 'f', 2, 64)
	}
	return strconv.FormatFloat(value, 'f', 3, 64)
}

func Median(values []float64) float64 {
	if len(values) == 0 {
		return math.NaN()
	}
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

func Ratio(a, b float64) float64 {
	if b == 0 {
		return math.NaN()
	}
	return a / b
}

// Latency is in milliseconds.
type Latency struct {
	Calls int     `json:"calls"`
	Mean  float64 `json:"mean_ms"`
	P50   float64 `json:"p50_ms"`
	P99   float64 `json:"p99_ms"`
	Max   float64 `json:"max_ms"`
}

// LatencyOf sorts the times.
func LatencyOf(times []time.Duration) Latency {
	if len(times) == 0 {
		return Latency{0, math.NaN(), math.NaN(), math.NaN(), math.NaN()}
	}
	slices.Sort(times)
	at := func(share float64) float64 {
		return times[int(math.Ceil(share*float64(len(times))))-1].Seconds() * 1000
	}
	var sum time.Duration
	for _, each := range times {
		sum += each
	}
	mean := sum.Seconds() * 1000 / float64(len(times))
	return Latency{len(times), mean, at(0.5), at(0.99), at(1)}
}
