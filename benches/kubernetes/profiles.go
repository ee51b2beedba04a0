// The sizes of the clusters, and the rates of their calls.

package main

import (
	"fmt"
	"time"
)

const (
	// Each API server has one connection and one watcher for each resource.
	apiServers = 2
	// Only every fifth pod ever changes.
	changingPodStep = 5
	// One pod write in five deletes the pod first.
	writesPerDeletion = 5
	eventsPerLease    = 1000
	countInterval     = 5 * time.Second
	pageSize          = 500
)

// The values of --kubernetes.
const (
	currentKubernetes = "1.38"
	olderKubernetes   = "1.37"
)

// Calls per second for each node. At 5,000 nodes they are 500, 20, 600, 300, 900 and 100.
const (
	leaseWriteRate = 0.1
	nodeWriteRate  = 0.004
	podWriteRate   = 0.12
	eventRate      = 0.06
	getRate        = 0.18
	progressRate   = 0.02
)

type profile struct {
	name        string
	nodes, pods int
	// The mean size of a pod.
	podBytes int
	// The defaults of the options with these names.
	compaction, list time.Duration
	targets          string
	steleFlags       []string
	// Set by options.
	isPaged, isIncompressible bool
}

var profiles = []profile{
	{name: "500", nodes: 500, pods: 15_000, podBytes: 12_000, compaction: 30 * time.Second,
		targets: "etcd,stele"},
	{name: "1500", nodes: 1500, pods: 45_000, podBytes: 12_000, compaction: 30 * time.Second,
		targets: "etcd,stele"},
	{name: "5000", nodes: 5000, pods: 150_000, podBytes: 12_000, compaction: time.Minute,
		targets: "stele", list: 150 * time.Second},
	{name: "million", nodes: 5000, pods: 1_000_000, podBytes: 15_000, compaction: time.Minute,
		targets: "stele", steleFlags: []string{"--stele-memory-bytes=1073741824"}},
	{name: "large", nodes: 1000, pods: 2_000_000, podBytes: 15_000, compaction: time.Minute,
		targets: "stele", steleFlags: []string{"--stele-memory-bytes=1073741824"}},
}

func (p profile) title() string {
	return fmt.Sprintf("%d nodes and %d pods of %d KB", p.nodes, p.pods, p.podBytes/1000)
}

// interval is the time between two calls that each node causes at this rate.
func (p profile) interval(rate float64) time.Duration {
	return time.Duration(float64(time.Second) / (rate * float64(p.nodes)))
}
