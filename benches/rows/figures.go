// The arithmetic of the report: medians, shares, and their geometric mean.

package main

import (
	"fmt"
	"math"

	"stele.dev/benches/launcher"
	"stele.dev/benches/report"
)

// A cost is one of the things that are measured.
type cost int

const (
	timeSeconds cost = iota
	cpuTimeSeconds
	writtenBytes
	// At the end of the row.
	anonymousBytes
	// The highest resident memory during the row, which includes etcd's mapped database.
	peakBytes
	costCount
)

// A sample has the costs of all operations of a row, in one run on one target.
type sample [costCount]float64

// Costs below these cannot be told from zero. The CPU time can even be negative, because an
// estimate of the idle use is subtracted. A few pages may be written by any periodic task.
var noise = sample{
	timeSeconds:    1e-6,
	cpuTimeSeconds: 1e-3,
	writtenBytes:   32 * KB,
	anonymousBytes: KB,
	peakBytes:      KB,
}

// A result has the samples of one row.
type result struct {
	name    string
	ops     int
	isAdded bool
	// By the target's name. After a failure, a target may have fewer runs, or none.
	runs map[string][]sample
}

// emptyResults returns a result for each name of the group's rows.
func emptyResults(g group) []result {
	var results []result
	for _, r := range g.rows {
		for i, name := range r.names(g) {
			isAdded := r.isAdded || i > 0
			results = append(results, result{name, r.ops, isAdded, map[string][]sample{}})
		}
	}
	return results
}

// medians returns the median of each cost. There must be at least one run.
func medians(runs []sample) sample {
	var middle sample
	for c := range costCount {
		var values []float64
		for _, run := range runs {
			values = append(values, run[c])
		}
		middle[c] = report.Median(values)
	}
	return middle
}

// A share is one target's cost divided by another's. A cost below the noise counts as the noise, so
// a share is always finite and positive, but may be only a bound.
type share struct {
	value                   float64
	isOwnNoise, isBaseNoise bool
}

func shareOf(own, base sample, c cost) share {
	return share{
		value:       max(own[c], noise[c]) / max(base[c], noise[c]),
		isOwnNoise:  own[c] < noise[c],
		isBaseNoise: base[c] < noise[c],
	}
}

func (s share) isExact() bool {
	return !s.isOwnNoise && !s.isBaseNoise
}

func (s share) String() string {
	number := fmt.Sprintf("%.2f", s.value)
	if s.value < 0.1 {
		number = fmt.Sprintf("%.3f", s.value)
	} else if s.value >= 100 {
		number = fmt.Sprintf("%.0f", s.value)
	}
	switch {
	case s.isOwnNoise && s.isBaseNoise:
		return "-"
	case s.isOwnNoise:
		return "<" + number
	case s.isBaseNoise:
		return ">" + number
	}
	return number
}

// geometricMean needs at least one value, and only positive ones.
func geometricMean(values []float64) float64 {
	var sum float64
	for _, value := range values {
		sum += math.Log(value)
	}
	return math.Exp(sum / float64(len(values)))
}

// A comparison divides the costs of one target by those of another, which is its base.
type comparison struct {
	own, base string
}

// comparisons compares every target with etcd, and stele with every target of --also.
func comparisons(targets []launcher.Target) []comparison {
	all := []comparison{{"stele", "etcd"}}
	for _, other := range targets[2:] {
		all = append(all, comparison{other.Name, "etcd"}, comparison{"stele", other.Name})
	}
	return all
}

func (c comparison) String() string {
	return c.own + "/" + c.base
}

// medians returns false if one of the two targets has no run of the row.
func (c comparison) medians(r result) (own, base sample, isComplete bool) {
	if len(r.runs[c.own]) == 0 || len(r.runs[c.base]) == 0 {
		return own, base, false
	}
	return medians(r.runs[c.own]), medians(r.runs[c.base]), true
}

// A summary has one cost of one comparison, over all rows that were measured.
type summary struct {
	// The shares of the core rows.
	core []float64
	// The core rows whose share is not exact.
	noisy []string
	// The highest share of any row, and its name. The name is empty if all costs are noise.
	worst     share
	worstName string
}

func (c comparison) summarize(results []result, measured cost) summary {
	var s summary
	for _, r := range results {
		own, base, isComplete := c.medians(r)
		if !isComplete {
			continue
		}
		share := shareOf(own, base, measured)
		if !share.isOwnNoise && share.value > s.worst.value {
			s.worst = share
			s.worstName = r.name
		}
		if r.isAdded {
			continue
		}
		s.core = append(s.core, share.value)
		if !share.isExact() {
			s.noisy = append(s.noisy, r.name)
		}
	}
	return s
}
