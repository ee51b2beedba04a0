// Plain clients increment one key with swaps, and retry at once. After each round, the counter must
// equal the number of wins.

package main

import (
	"context"
	"fmt"
	"net/netip"
	"sync"
	"time"

	"stele.dev/benches/launcher"
	"stele.dev/benches/report"
)

const (
	// More clients give up at once than a swap may wait for. Each comes from a new address.
	quittersAtOnce  = 6
	quitterInterval = time.Second
	// The pause of the client that writes other keys.
	bystanderPause = 20 * time.Millisecond
)

// contest is one round on a new key. Its recorder has these kinds of call: "swap" for each attempt,
// "win" for each successful one, and a member's name for the wins of its racer.
type contest struct {
	*trial
	key      string
	recorder *recorder
	// One for each member.
	racers []*counter
}

func (t *trial) plainRace(ctx context.Context) error {
	if err := t.start(ctx); err != nil {
		return err
	}
	_, err := t.observe(ctx, func() error {
		c, err := t.newContest(ctx, "plain")
		if err != nil {
			return err
		}
		defer c.close()
		result, err := c.run(ctx)
		if err != nil {
			return err
		}

		const label = "3 clients"
		t.report(label+": wins on the leader and the followers", "", c.wins()...)
		t.reportSmallestShare(label, c.wins())
		t.report(label+": wins a second", "", total(c.wins())/result.seconds)
		t.reportTurns(label, result)
		return nil
	})
	return err
}

func (t *trial) raceBesideLosers(ctx context.Context) error {
	if err := t.start(ctx); err != nil {
		return err
	}
	_, err := t.observe(ctx, func() error {
		alone, err := t.raceBeside(ctx, "alone", nil)
		if err != nil {
			return err
		}
		besideStale, err := t.raceBeside(ctx, "stale client", (*contest).staleClient)
		if err != nil {
			return err
		}
		t.reportWithGoal("stale client: wins, % of alone", &halfTheRate, 100*report.Ratio(besideStale, alone))
		_, err = t.raceBeside(ctx, "quitters", (*contest).quitters)
		return err
	})
	return err
}

// raceBeside adds a bystander and perhaps a loser to the racers, and returns the racers' wins a second.
func (t *trial) raceBeside(ctx context.Context, label string, newLoser func(*contest, context.Context) (step, error)) (float64, error) {
	// The end of the context also closes the loser's connection.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c, err := t.newContest(ctx, label)
	if err != nil {
		return 0, err
	}
	defer c.close()

	others := []step{c.bystander()}
	if newLoser != nil {
		loser, err := newLoser(c, ctx)
		if err != nil {
			return 0, err
		}
		others = append(others, loser)
	}
	result, err := c.run(ctx, others...)
	if err != nil {
		return 0, err
	}

	rate := total(c.wins()) / result.seconds
	t.report(label+": wins a second", "", rate)
	t.reportWithGoal(label+": slowest swap, ms", &boundedSwap, c.recorder.latency("swap").Max)
	for _, kind := range []string{"other put", "other swap"} {
		calls := c.recorder.latency(kind)
		t.reportWithGoal(label+": "+kind+", median, ms", &sameLatency, calls.P50)
		t.report(label+": "+kind+", p99, ms", "", calls.P99)
	}
	t.reportTurns(label, result)
	return rate, nil
}

func (t *trial) newContest(ctx context.Context, name string) (*contest, error) {
	c := &contest{trial: t, key: quotaPrefix + name, recorder: newRecorder()}
	for member := range t.cluster.Size {
		client, err := t.cluster.Connect(ctx, member)
		if err != nil {
			return nil, err
		}
		c.racers = append(c.racers, &counter{client: client, key: c.key})
	}

	if err := c.racers[leader].reset(ctx); err != nil {
		return nil, err
	}
	for _, racer := range c.racers {
		if err := racer.read(ctx); err != nil {
			return nil, err
		}
	}
	return c, nil
}

func (c *contest) close() {
	for _, racer := range c.racers {
		racer.client.Close()
	}
}

// run lets the racers and the other clients run for one round, and checks the counter.
func (c *contest) run(ctx context.Context, others ...step) (round, error) {
	clients := others
	for member, racer := range c.racers {
		clients = append(clients, func(ctx context.Context) error { return c.attempt(ctx, racer, launcher.MemberName(member)) })
	}
	c.recorder.begin()
	result, err := c.race(ctx, c.options.duration, clients)
	if err != nil {
		return result, err
	}

	wins := c.recorder.latency("win").Calls
	for member, racer := range c.racers {
		if err := racer.read(ctx); err != nil {
			return result, err
		}
		if racer.value != wins {
			return result, fmt.Errorf("%d swaps have succeeded, but the counter on %s is %d", wins, launcher.MemberName(member), racer.value)
		}
	}
	return result, nil
}

func (c *contest) attempt(ctx context.Context, client *counter, name string) error {
	begun := c.recorder.now()
	hasWon, err := client.increment(ctx)
	if err != nil {
		return fmt.Errorf("a swap of %s: %w", name, err)
	}
	c.recorder.finish("swap", begun)
	if hasWon {
		c.recorder.finish("win", begun)
		c.recorder.finish(name, begun)
	}
	return nil
}

func (c *contest) wins() []float64 {
	return countCalls(c.recorder, []string{launcher.MemberName(leader), launcher.MemberName(follower), launcher.MemberName(otherFollower)})
}

// staleClient always compares the revision that the key had before the round.
func (c *contest) staleClient(ctx context.Context) (step, error) {
	client, err := c.cluster.connectFrom(ctx, ownAddress(0), follower)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { client.Close() })
	first := counter{client: client, key: c.key}
	if err := first.read(ctx); err != nil {
		return nil, err
	}

	return func(ctx context.Context) error {
		stale := first
		return c.attempt(ctx, &stale, "the stale client")
	}, nil
}

// quitters come in groups. Each reads the counter, makes one attempt, and never returns.
func (c *contest) quitters(context.Context) (step, error) {
	// The first address is the stale client's.
	number := 0
	return func(ctx context.Context) error {
		begun := time.Now()
		var group sync.WaitGroup
		for range quittersAtOnce {
			number++
			source := ownAddress(number)
			member := number % c.cluster.Size
			group.Go(func() {
				if err := c.attemptOnce(ctx, source, member); err != nil {
					c.cluster.Abort(err)
				}
			})
		}
		group.Wait()

		// A pause beyond the end of the round would lower the racers' rate.
		launcher.Sleep(ctx, min(quitterInterval-time.Since(begun), c.options.duration-c.recorder.now()))
		return nil
	}, nil
}

func (c *contest) attemptOnce(ctx context.Context, source netip.Addr, member int) error {
	client, err := c.cluster.connectFrom(ctx, source, member)
	if err != nil {
		return err
	}
	defer client.Close()

	quitter := &counter{client: client, key: c.key}
	if err := quitter.read(ctx); err != nil {
		return err
	}
	return c.attempt(ctx, quitter, "a quitter")
}

// bystander puts and swaps another key with the same prefix, on the connection of a follower's racer.
func (c *contest) bystander() step {
	other := &counter{client: c.racers[follower].client, key: c.key + "-other"}
	r := c.recorder
	return func(ctx context.Context) error {
		launcher.Sleep(ctx, bystanderPause)
		begun := r.now()
		if err := other.reset(ctx); err != nil {
			return err
		}
		r.finish("other put", begun)

		launcher.Sleep(ctx, bystanderPause)
		begun = r.now()
		hasWon, err := other.increment(ctx)
		if err != nil {
			return err
		}
		if !hasWon {
			return fmt.Errorf("a swap of %q has lost, although the key has no other writer", other.key)
		}
		r.finish("other swap", begun)
		return nil
	}
}
