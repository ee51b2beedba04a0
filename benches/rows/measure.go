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
	"os"
	"slices"
	"syscall"
	"time"
)

// At the default scale, the slowest group takes a few minutes.
const groupTimeout = 15 * time.Minute

// stele delays some flushes and collections by up to 2.5 s. A row with a compaction waits for them at
// both ends, so that it has the whole cost of the deletion, and none of the preparation's.
const minQuietAroundDeletion = 3 * time.Second

// runGroup returns a sample for each name of the group's rows, up to the first failure.
func runGroup(ctx context.Context, o options, t target, g group) ([]sample, error) {
	dir, err := os.MkdirTemp(o.data, "rows-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timeout := groupTimeout * time.Duration(o.scale)
	timer := time.AfterFunc(timeout, func() { cancel(fmt.Errorf("the group has not ended within %v", timeout)) })
	defer timer.Stop()

	var samples []sample
	step := "setup of " + g.name
	err = try(func() {
		c := newCluster(ctx, o, t, g, dir, cancel)
		defer c.stop(syscall.SIGKILL)
		c.removeOldLogs()
		c.start()
		if g.setup != nil {
			g.setup(c)
		}
		for _, r := range g.rows {
			names := r.names(g)
			step = names[0]
			samples = append(samples, runRow(c, o, r, names)...)
		}
	})
	if err != nil {
		// If the context has ended, its cause says more than the call that has noticed it.
		return samples, fmt.Errorf("%s: %w", step, cmp.Or(context.Cause(ctx), err))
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
	samples := []sample{m.extend(names[0], operations, c.quiet)}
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

// A measurement covers one or more steps of a row, without a gap between them.
type measurement struct {
	cluster *cluster
	row     row
	perfDir string
	// The usage before the first step.
	before usage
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
	if m.before.at.IsZero() {
		c.resetPeakMemory()
		m.before = c.usage()
	}

	begun := time.Now()
	step()
	m.elapsed += time.Since(begun)

	after, idleRate := c.settle(quiet)
	cpuSeconds := (after.cpu - m.before.cpu).Seconds()
	if !m.row.isIdle {
		cpuSeconds -= idleRate * after.at.Sub(m.before.at).Seconds()
	}
	return sample{
		timeSeconds:    m.elapsed.Seconds(),
		cpuTimeSeconds: cpuSeconds,
		writtenBytes:   float64(after.writtenBytes - m.before.writtenBytes),
		anonymousBytes: c.memoryBytes("RssAnon"),
		peakBytes:      c.memoryBytes("VmHWM"),
	}
}
