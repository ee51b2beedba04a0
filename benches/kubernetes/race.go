// The steps that the races for one key share. In a race, any failed call ends the run.

package main

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"stele.dev/benches/report"
)

// The target turns takes turns on these keys. The plain clients' keys have this prefix too.
const quotaPrefix = "/registry/resourcequotas/"

// step is what a client repeats in a closed loop.
type step func(context.Context) error

// round is what the members have counted during one race.
type round struct {
	seconds float64
	// For the whole cluster. Both are NaN without turns.
	waits, expiredTurns float64
}

// race runs the clients for the duration, and lets their last calls end.
func (t *trial) race(ctx context.Context, duration time.Duration, clients []step) (round, error) {
	waitsBefore, expiredBefore, err := t.readTurns(ctx)
	if err != nil {
		return round{}, err
	}

	limited, cancel := context.WithTimeout(ctx, duration+callTimeout)
	defer cancel()
	begun := time.Now()
	var loops sync.WaitGroup
	for _, client := range clients {
		loops.Go(func() {
			for ctx.Err() == nil && time.Since(begun) < duration {
				if err := client(limited); err != nil {
					t.cluster.Abort(err)
				}
			}
		})
	}
	loops.Wait()
	seconds := time.Since(begun).Seconds()
	if ctx.Err() != nil {
		return round{}, ctx.Err()
	}

	waits, expired, err := t.readTurns(ctx)
	return round{seconds, waits - waitsBefore, expired - expiredBefore}, err
}

func (t *trial) readTurns(ctx context.Context) (waits, expired float64, err error) {
	c := t.cluster
	if c.Target.Name != "turns" {
		return math.NaN(), math.NaN(), nil
	}
	for member := range c.Size {
		memberWaits, err := c.metric(ctx, member, "stele_turn_waits_total")
		if err != nil {
			return 0, 0, err
		}
		waits += memberWaits
	}

	// Each member counts the expired turns of the whole cluster.
	expired, err = c.metric(ctx, leader, "stele_turns_expired_total")
	return waits, expired, err
}

func (t *trial) reportTurns(label string, r round) {
	t.report(label+": waits, expired turns", "", r.waits, r.expiredTurns)
}

func (t *trial) reportSmallestShare(label string, successes []float64) {
	t.reportWithGoal(label+": smallest share, %", &fairShare, 100*report.Ratio(slices.Min(successes), total(successes)))
}

// countCalls returns the number of calls of each kind.
func countCalls(r *recorder, kinds []string) []float64 {
	var numbers []float64
	for _, kind := range kinds {
		numbers = append(numbers, float64(r.latency(kind).Calls))
	}
	return numbers
}

func total(values []float64) (sum float64) {
	for _, value := range values {
		sum += value
	}
	return sum
}
