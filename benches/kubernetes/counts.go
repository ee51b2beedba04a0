// Counts the system calls, peer traffic and syncs of all members, alike for etcd and stele.
//
// A count that is not available at the start is left out, and the report gives the reason. An error
// after that fails the run.

package main

import (
	"context"
	"errors"
	"fmt"
)

const (
	systemCalls  = "system calls"
	peerSegments = "peers' TCP data segments"
	logSyncs     = "syncs of the log"
	allSyncs     = "fsyncs and fdatasyncs"
)

// reading has a growing number for each source, such as a member or a connection.
type reading map[uint64]float64

// since counts a new source from zero, and leaves out a source that has ended.
func (r reading) since(before reading) (total float64) {
	for source, value := range r {
		total += value - before[source]
	}
	return total
}

type count struct {
	name string
	read func() (reading, error)
	last reading
}

type counts struct {
	available []*count
	// The reasons, by the name of the count.
	missing map[string]string
	tracers []tracer
}

func startCounts(ctx context.Context, c *cluster, hasTracepoints bool) *counts {
	all := &counts{missing: map[string]string{}}
	var peerPorts []int
	for member := range c.Size {
		peerPorts = append(peerPorts, c.PeerPort(member))
	}
	for name, tracepoints := range map[string][]string{
		systemCalls: {"raw_syscalls/sys_enter"},
		allSyncs:    {"syscalls/sys_enter_fsync", "syscalls/sys_enter_fdatasync"},
	} {
		if !hasTracepoints {
			all.missing[name] = "--no-tracepoints is set"
		} else if t, err := trace(c.Pids(), tracepoints...); err != nil {
			all.missing[name] = err.Error()
		} else {
			all.tracers = append(all.tracers, t)
			all.add(name, t.read)
		}
	}
	if c.Size > 1 {
		all.add(peerSegments, func() (reading, error) { return readSegments(peerPorts) })
	}
	all.add(logSyncs, func() (reading, error) { return c.readLogSyncs(ctx) })
	return all
}

func (all *counts) add(name string, read func() (reading, error)) {
	if first, err := read(); err != nil {
		all.missing[name] = err.Error()
	} else {
		all.available = append(all.available, &count{name, read, first})
	}
}

// take returns the growth of each count since the last call.
func (all *counts) take() (map[string]float64, error) {
	byName := map[string]float64{}
	for _, c := range all.available {
		now, err := c.read()
		if err != nil {
			return nil, fmt.Errorf("counting %s: %w", c.name, err)
		}
		byName[c.name], c.last = now.since(c.last), now
	}
	return byName, nil
}

func (all *counts) close() {
	for _, t := range all.tracers {
		t.close()
	}
}

func (c *cluster) readLogSyncs(ctx context.Context) (reading, error) {
	byMember, failures := reading{}, make([]error, c.Size)
	for member := range c.Size {
		byMember[uint64(member)], failures[member] = c.metric(ctx, member, "etcd_disk_wal_fsync_duration_seconds_count")
	}
	return byMember, errors.Join(failures...)
}
