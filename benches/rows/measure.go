// Runs one group on one target, and measures its rows.
//
//	prepare ── quiet ──┬── operations ── quiet ──┬── compaction ── quiet ──┬── checks
//	                   ├──────── the row ────────┘                         │
//	                   └──────── the row with "-and-compact" ──────────────┘
//
// A row's time covers only the calls. Its CPU time and written bytes also include the background
// work until the members are quiet again, but not the CPU time that idle members would have used.

package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"stele.dev/benches/launcher"
	"stele.dev/benches/proc"
)

// At the default scale, the slowest group takes a few minutes.
const groupTimeout = 15 * time.Minute

// stele delays some flushes and collections by up to 2.5 s. A row with a compaction waits for them at
// both ends, so that it has the whole cost of the deletion, and none of the preparation's.
const minQuietAroundDeletion = 3 * time.Second

// runGroup returns a sample for each name of the group's rows, up to the first failure.
func runGroup(ctx context.Context, o options, t launcher.Target, g group) ([]sample, error) {
	timeout := groupTimeout * time.Duration(o.scale)
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("the group has not ended within %v", timeout))
	defer cancel()

	var samples []sample
	step := "setup of " + g.name
	runRows := func(c *cluster) {
		defer c.closeClient()
		c.start()
		if g.setup != nil {
			g.setup(c)
		}
		for _, r := range g.rows {
			names := r.names(g)
			step = names[0]
			samples = append(samples, runRow(c, o, r, names)...)
		}
	}
	size := cmp.Or(g.members, o.members)
	err := o.WithCluster(ctx, t, size, g.name+"-"+t.Name, func(ctx context.Context, members *launcher.Cluster) error {
		return try(func() { runRows(newCluster(ctx, o, g, members)) })
	})
	if err != nil {
		return samples, fmt.Errorf("%s: %w", step, err)
	}
	return samples, nil
}

// runRow returns a sample for each of the row's names.
func runRow(c *cluster, o options, r row, names []string) []sample {
	outerQuiet := c.quiet
	if r.hasCompaction {
		outerQuiet = max(c.quiet, minQuietAroundDeletion)
	}
	op := r.work(c, r.ops)
	c.settle(outerQuiet)
	if o.isCold {
		c.evictFiles()
	}

	m := measurement{cluster: c, row: r, perfDir: o.perf}
	operations := func() { parallel(r.ops, r.clients, op) }
	var samples []sample
	if r.isOfCommand {
		samples = append(samples, measureCommands(c, operations))
	} else {
		samples = append(samples, m.extend(names[0], operations, c.quiet))
	}
	if r.hasCompaction {
		samples = append(samples, m.extend(names[1], c.compact, outerQuiet))
	}

	for _, step := range slices.Backward(c.afterRow) {
		step()
	}
	c.afterRow = nil
	return samples
}

// atEnd runs a check or a cleanup after the current row's measurement. Only a preparation may call it.
func (c *cluster) atEnd(step func()) {
	c.afterRow = append(c.afterRow, step)
}

// measureCommands leaves out the members. It has no memory, because Linux counts this program's in a child's peak.
func measureCommands(c *cluster, operations func()) sample {
	before := c.Ended.CPU
	begun := time.Now()
	operations()
	return sample{timeSeconds: time.Since(begun).Seconds(), cpuTimeSeconds: (c.Ended.CPU - before).Seconds()}
}

// A measurement covers one or more steps of a row, without a gap between them.
type measurement struct {
	cluster *cluster
	row     row
	perfDir string
	// The usage before the first step.
	before proc.Usage
	// The total time of the steps so far.
	elapsed time.Duration
}

// extend runs a step and waits for quiet. It returns the costs of all steps so far.
func (m *measurement) extend(name string, step func(), quiet time.Duration) sample {
	c := m.cluster
	if m.perfDir != "" {
		stopProfile := c.startProfile(m.perfDir, name)
		defer stopProfile()
	}
	if m.before.At.IsZero() {
		must(proc.TakePeakMemory(c.Pids()...))
		m.before = must(c.Usage())
	}

	begun := time.Now()
	step()
	m.elapsed += time.Since(begun)

	after, idleRate := c.settle(quiet)
	cpuSeconds := (after.CPU - m.before.CPU).Seconds()
	if !m.row.isIdle {
		cpuSeconds -= idleRate * after.At.Sub(m.before.At).Seconds()
	}
	return sample{
		timeSeconds:    m.elapsed.Seconds(),
		cpuTimeSeconds: cpuSeconds,
		writtenBytes:   after.WrittenBytes - m.before.WrittenBytes,
		anonymousBytes: must(proc.MemoryBytes(proc.AnonymousMemory, c.Pids()...)),
		peakBytes:      must(proc.MemoryBytes(proc.PeakMemory, c.Pids()...)),
	}
}
