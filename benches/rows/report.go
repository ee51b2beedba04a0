// Prints the shares and their summary, and saves the absolute figures as tab-separated files.

package main

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"stele.dev/benches/launcher"
	"stele.dev/benches/report"
)

const legend = `Each share is a ratio of medians. "+" marks an added row, which the mean leaves out.
With "<" or ">", one of the two costs is below the noise, and with "-" both are.
`

// The columns of the saved costs. The first three are for one operation.
const costColumns = "time_us\tcpu_us\twritten_bytes\tanonymous_mb\tpeak_mb"

type printer struct {
	out         io.Writer
	targets     []launcher.Target
	comparisons []comparison
	results     []result
}

func newPrinter(out io.Writer, targets []launcher.Target) *printer {
	return &printer{out: out, targets: targets, comparisons: comparisons(targets)}
}

func printNames(out io.Writer, groups []group) {
	for _, g := range groups {
		for _, row := range emptyResults(g) {
			fmt.Fprintln(out, row.label())
		}
	}
}

func (r result) label() string {
	if r.isAdded {
		return r.name + " +"
	}
	return r.name
}

func (r *printer) printLegend(o options) {
	for _, t := range r.targets {
		fmt.Fprintf(r.out, "%s: %s\n", t.Name, t.Binary)
	}
	fmt.Fprintf(r.out, "--runs %d --members %d --scale %d --key-bytes %d --value-factor %v --txn-ops %d",
		o.Runs, o.members, o.scale, o.keyBytes, o.valueFactor, o.txnOps)
	fmt.Fprintf(r.out, " --incompressible=%v --cold=%v --quiet %v\n", o.isIncompressible, o.isCold, o.quiet)
	fmt.Fprint(r.out, legend)
}

// add prints the results of one group.
func (r *printer) add(results []result) {
	r.results = append(r.results, results...)
	lines := [][]string{{"row", "share", "time", "CPU", "written", "anon", "peak", "CPU of one operation"}}
	for _, row := range results {
		for _, c := range r.comparisons {
			lines = append(lines, row.cells(c))
		}
	}
	fmt.Fprint(r.out, "\n", report.Align(lines))
}

func (r result) cells(c comparison) []string {
	cells := []string{r.label(), c.String()}
	own, base, isComplete := c.medians(r)
	if !isComplete {
		return append(cells, "not measured")
	}
	for measured := range costCount {
		cells = append(cells, shareOf(own, base, measured).String())
	}
	ownUs := r.microseconds(own[cpuTimeSeconds])
	baseUs := r.microseconds(base[cpuTimeSeconds])
	return append(cells, fmt.Sprintf("%.0f / %.0f us", ownUs, baseUs))
}

// microseconds converts a time of the whole row to that of one operation.
func (r result) microseconds(seconds float64) float64 {
	return seconds * 1e6 / float64(r.ops)
}

func (r *printer) printSummary() {
	for _, c := range r.comparisons {
		cpu := c.summarize(r.results, cpuTimeSeconds)
		written := c.summarize(r.results, writtenBytes)
		fmt.Fprintf(r.out, "\n%s\n", c)
		r.printMean(cpu)
		r.printWorst("CPU time", cpu)
		r.printWorst("written bytes", written)
	}
}

func (r *printer) printMean(cpu summary) {
	if len(cpu.core) == 0 {
		fmt.Fprintln(r.out, "  no geometric mean, because no core row was measured")
		return
	}
	rows := fmt.Sprintf("all %d core rows", coreRows)
	if len(cpu.core) != coreRows {
		rows = fmt.Sprintf("only %d of the %d core rows", len(cpu.core), coreRows)
	}
	fmt.Fprintf(r.out, "  geometric mean of the CPU shares: %.3f, over %s\n", geometricMean(cpu.core), rows)
	if len(cpu.noisy) > 0 {
		fmt.Fprintf(r.out, "    a row's CPU time counts as at least %v ms, which affects %s\n",
			noise[cpuTimeSeconds]*1e3, strings.Join(cpu.noisy, ", "))
	}
}

func (r *printer) printWorst(what string, s summary) {
	if s.worstName != "" {
		fmt.Fprintf(r.out, "  worst row in %s: %s, %s\n", what, s.worstName, s.worst)
	}
}

// save writes medians.tsv, and runs.tsv with every single run.
func (r *printer) save(o launcher.Options) error {
	var ofMedians, ofRuns strings.Builder
	fmt.Fprintf(&ofMedians, "row\tis_added\ttarget\truns\t%s\n", costColumns)
	fmt.Fprintf(&ofRuns, "row\tis_added\ttarget\trun\t%s\n", costColumns)
	for _, row := range r.results {
		for _, t := range r.targets {
			runs := row.runs[t.Name]
			for i, run := range runs {
				row.writeLine(&ofRuns, t, i+1, run)
			}
			if len(runs) > 0 {
				row.writeLine(&ofMedians, t, len(runs), medians(runs))
			}
		}
	}
	return errors.Join(o.Save("medians.tsv", ofMedians.String()), o.Save("runs.tsv", ofRuns.String()))
}

func (r result) writeLine(file io.Writer, t launcher.Target, run int, s sample) {
	fmt.Fprintf(file, "%s\t%v\t%s\t%d\t%.1f\t%.1f\t%.0f\t%.1f\t%.1f\n",
		r.name, r.isAdded, t.Name, run,
		r.microseconds(s[timeSeconds]),
		r.microseconds(s[cpuTimeSeconds]),
		s[writtenBytes]/float64(r.ops),
		s[anonymousBytes]/1e6,
		s[peakBytes]/1e6)
}
