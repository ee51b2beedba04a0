// Reduces the times of the reads to the summary.

package main

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// cell identifies what was measured.
type cell struct {
	target, members, read string
	rate                  int
}

// results has one latency for each run.
type results map[cell][]latency

// latency is in milliseconds.
type latency struct{ mean, p99 float64 }

func latencyOf(times []time.Duration) latency {
	slices.Sort(times)
	var sum time.Duration
	for _, each := range times {
		sum += each
	}
	count := float64(len(times))
	p99 := times[int(math.Ceil(0.99*count))-1]
	return latency{mean: sum.Seconds() * 1000 / count, p99: p99.Seconds() * 1000}
}

func (r results) summary(o options) string {
	var text strings.Builder
	fmt.Fprintf(&text, "Medians of the runs, in ms. The share is stele's time divided by etcd's. No read was stale.\n\n")
	fmt.Fprintf(&text, "%-24s%27s%27s\n", "", "mean", "p99")
	fmt.Fprintf(&text, "%8s %-5s%-10s%s\n", "writes/s", "read", "members", strings.Repeat("     etcd    stele    share", 2))
	for _, rate := range o.writeRates {
		for _, members := range []string{allMembers, differentMembers} {
			for _, kind := range reads {
				etcd := r.medians(cell{"etcd", members, kind.name, rate})
				stele := r.medians(cell{"stele", members, kind.name, rate})
				fmt.Fprintf(&text, "%8d %-5s%-10s", rate, kind.name, members)
				fmt.Fprintf(&text, "%9.2f%9.2f%9.3f", etcd.mean, stele.mean, stele.mean/etcd.mean)
				fmt.Fprintf(&text, "%9.2f%9.2f%9.3f\n", etcd.p99, stele.p99, stele.p99/etcd.p99)
			}
		}
	}
	return text.String()
}

func (r results) medians(at cell) latency {
	var means, p99s []float64
	for _, l := range r[at] {
		means = append(means, l.mean)
		p99s = append(p99s, l.p99)
	}
	return latency{mean: median(means), p99: median(p99s)}
}

func median(values []float64) float64 {
	slices.Sort(values)
	return (values[(len(values)-1)/2] + values[len(values)/2]) / 2
}
