// The list of --conditions, and the steps that they share. Each gets a new cluster for each target.

package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"stele.dev/benches/launcher"
	"stele.dev/benches/report"
)

const healthySyncTime = 2 * time.Millisecond

// The members' roles at the start. The last member's disk is always healthy.
const leader, follower, otherFollower = 0, 1, 2

type condition struct {
	name      string
	roundTrip time.Duration
	measure   func(*trial, context.Context) error
}

var conditions = []condition{
	{"slow-follower", 2 * time.Millisecond, (*trial).slowFollower},
	{"slow-leader", 2 * time.Millisecond, (*trial).slowLeader},
	{"stall", 2 * time.Millisecond, (*trial).stall},
	{"zones-2", 2 * time.Millisecond, (*trial).busyCalls},
	{"zones-20", 20 * time.Millisecond, (*trial).busyCalls},
	{"regions-30", 30 * time.Millisecond, (*trial).largePuts},
	{"regions-140", 140 * time.Millisecond, (*trial).largePuts},
	{"join-30", 30 * time.Millisecond, (*trial).join},
	{"join-140", 140 * time.Millisecond, (*trial).join},
	{"busy-host", 0, (*trial).busyHost},
	{"half-cpu", 0, (*trial).halfCPU},
}

// The conditions of `make bench-turns`. They are not part of "all".
var races = []condition{
	{"quota-own", 2 * time.Millisecond, (*trial).quotaOnOwnMembers},
	{"quota-all", 2 * time.Millisecond, (*trial).quotaOnAllMembers},
	{"plain-2", 2 * time.Millisecond, (*trial).plainRace},
	{"plain-40", 40 * time.Millisecond, (*trial).plainRace},
	{"plain-losers", 2 * time.Millisecond, (*trial).raceBesideLosers},
}

// trial is one run of one target under one condition.
type trial struct {
	options   options
	profile   profile
	cluster   *cluster
	roundTrip time.Duration
	findings  *findings
}

func findConditions(names string) ([]condition, error) {
	if names == "all" {
		return conditions, nil
	}
	if names == "races" {
		return races, nil
	}
	known := slices.Concat(conditions, races)
	var found []condition
	for name := range strings.SplitSeq(names, ",") {
		at := slices.IndexFunc(known, func(c condition) bool { return c.name == name })
		if at < 0 {
			return nil, fmt.Errorf("%q is not a condition", name)
		}
		found = append(found, known[at])
	}
	return found, nil
}

// runConditions fails if it cannot measure, or if a goal is missed. Outside of the races, failed calls
// and ended watches are results.
func runConditions(ctx context.Context, o options) error {
	l, err := openLink()
	if err != nil {
		return err
	}
	// The link and four disks must not wait in Go's scheduler behind the clients.
	runtime.GOMAXPROCS(runtime.GOMAXPROCS(0) + 5)
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	go func() { abort(l.forward(ctx)) }()

	text := findingsLegend
	var failures []error
	for _, c := range o.conditions {
		if ctx.Err() != nil {
			break
		}
		table, err := c.compare(ctx, o, l)
		text += "\n" + table
		failures = append(failures, err, o.Save("conditions.txt", text))
	}
	fmt.Printf("\n%s\nThe results and the servers' logs are in %s\n", text, o.Out)
	return errors.Join(append(failures, context.Cause(ctx))...)
}

// compare runs one target after the other, and returns their table.
func (c condition) compare(ctx context.Context, o options, l *link) (string, error) {
	p := o.profiles[0]
	var found findings
	var failures []error
	for number := 1; number <= o.Runs && ctx.Err() == nil; number++ {
		for _, t := range o.targetsOf(p) {
			fmt.Printf("== %s, %s, run %d of %d\n", t.Name, c.name, number, o.Runs)
			name := fmt.Sprintf("%s-%s-run%d", t.Name, c.name, number)
			err := withCluster(ctx, o, p, t, name, func(ctx context.Context, members *cluster) error {
				// Data is loaded without delays. The extra disk is for a joining member.
				l.setRoundTrip(0)
				members.link, members.disks = l, make([]disk, members.Size+1)
				return c.measure(&trial{o, p, members, c.roundTrip, &found}, ctx)
			})
			if err != nil {
				failures = append(failures, fmt.Errorf("%s: %w", name, err))
			}
		}
	}
	verdicts, missed := found.judge(c.name)
	failures = append(failures, missed)
	return found.table(c.name, o.targetsOf(p)) + verdicts, errors.Join(failures...)
}

// startLoaded starts the members with the profile's objects.
func (t *trial) startLoaded(ctx context.Context) (*dataset, error) {
	d, err := newDataset(t.profile)
	if err != nil {
		return nil, err
	}
	if err := prepare(ctx, t.options, t.profile, t.cluster, d); err != nil {
		return nil, err
	}
	return d, t.start(ctx)
}

// start sets the delays before the members connect. TCP would take a later rise for congestion.
func (t *trial) start(ctx context.Context) error {
	c := t.cluster
	c.link.setRoundTrip(t.roundTrip)
	for member := range c.disks {
		c.disks[member].setSyncTime(healthySyncTime)
	}
	if err := errors.Join(c.SyncFiles(), c.Start(ctx)); err != nil {
		return err
	}
	_, err := c.LeadFromFirst(ctx)
	return err
}

// observe reports the round trip, the sync time and the leader changes during the work.
func (t *trial) observe(ctx context.Context, work func() error) (roundTripMillis float64, err error) {
	const leaderChanges = "etcd_server_leader_changes_seen_total"
	c := t.cluster
	// After a get, the member has counted the leader that the start has chosen.
	if _, err := c.AwaitGet(ctx, otherFollower, 0); err != nil {
		return 0, err
	}
	before, err := c.metric(ctx, otherFollower, leaderChanges)
	if err != nil {
		return 0, err
	}
	c.disks[otherFollower].takeMedianMillis()

	working, finish := context.WithCancel(ctx)
	var pings []float64
	var pinger sync.WaitGroup
	pinger.Go(func() {
		for launcher.Sleep(working, pingInterval) {
			length, err := c.link.ping()
			if err != nil {
				c.Abort(err)
			}
			pings = append(pings, length.Seconds()*1000)
		}
	})
	err = work()
	finish()
	pinger.Wait()
	if err != nil {
		return 0, err
	}

	after, err := c.metric(ctx, otherFollower, leaderChanges)
	if err != nil {
		return 0, err
	}
	roundTripMillis = report.Median(pings)
	t.report("measured R and S, ms", "", roundTripMillis, c.disks[otherFollower].takeMedianMillis())
	t.report("leader changes", "", after-before)
	return roundTripMillis, nil
}

func (t *trial) play(ctx context.Context, r *recorder, duration time.Duration, activities ...activity) {
	r.begin()
	(&schedule{recorder: r, abort: t.cluster.Abort}).play(ctx, activities, duration)
}

func (t *trial) report(label, minimum string, values ...float64) {
	t.findings.add(t.cluster.Target.Name, label, minimum, values)
}

func (t *trial) reportLatency(label, kind string, l report.Latency) {
	t.report(label+": median, p99, ms", minimumOf(kind), l.P50, l.P99)
}

// showFailures prints the first failures, and returns the number of all.
func showFailures(r *recorder) float64 {
	if err := r.err(); err != nil {
		fmt.Println(err)
	}
	return float64(r.failureCount())
}
