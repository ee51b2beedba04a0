// Starts calls at their planned times, whether or not earlier calls have finished.

package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// kube-apiserver gives up on a request after a minute.
	callTimeout = time.Minute
	// Over ten seconds of calls at 5,000 nodes. More waiting calls would only measure the client.
	maxWorkers = 30_000
)

// call is one planned call, as the worker that makes it sees it.
type call struct {
	ctx context.Context
	// How many calls of its activity came before.
	turn int
	// Since the start of the load.
	planned time.Duration
	// The worker's buffer for values.
	buffer *[]byte
}

// activity is a call that repeats.
type activity struct {
	first, interval time.Duration
	make            func(call) error
}

// every starts at a random point of the interval, so that activities do not start in step.
func every(interval time.Duration, make func(call) error) activity {
	return activity{rand.N(interval), interval, make}
}

type job struct {
	make    func(call) error
	turn    int
	planned time.Duration
}

// schedule reuses its workers, because growing a new goroutine's stack costs a part of each call.
type schedule struct {
	recorder *recorder
	// Ends the run.
	abort context.CancelCauseFunc
	// Once it is closed, no further call starts. It may be nil.
	stop    <-chan struct{}
	idle    chan job
	workers sync.WaitGroup
	started atomic.Int64
}

// play returns when all calls that were planned within the duration have finished.
func (s *schedule) play(ctx context.Context, activities []activity, duration time.Duration) {
	s.idle = make(chan job)
	var planners sync.WaitGroup
	for _, a := range activities {
		if a.interval > 0 {
			planners.Go(func() { s.plan(ctx, a, duration) })
		}
	}
	planners.Wait()
	close(s.idle)
	s.workers.Wait()
}

func (s *schedule) plan(ctx context.Context, a activity, duration time.Duration) {
	timer := time.NewTimer(0)
	for next := (job{a.make, 0, a.first}); next.planned < duration; {
		timer.Reset(next.planned - s.recorder.now())
		select {
		case <-ctx.Done():
			return
		case <-s.stop:
			return
		case <-timer.C:
		}
		select {
		case s.idle <- next:
		default:
			if s.started.Add(1) > maxWorkers {
				s.abort(fmt.Errorf("the server has fallen behind: %d calls are waiting", maxWorkers))
				return
			}
			first := next
			s.workers.Go(func() { s.work(ctx, first) })
		}
		next.turn++
		next.planned += a.interval
	}
}

func (s *schedule) work(ctx context.Context, next job) {
	var buffer []byte
	for hasJob := true; hasJob; next, hasJob = <-s.idle {
		s.recorder.finish("start", next.planned)
		limited, cancel := context.WithTimeout(ctx, callTimeout)
		if err := next.make(call{limited, next.turn, next.planned, &buffer}); err != nil && ctx.Err() == nil {
			s.recorder.fail(err)
		}
		cancel()
	}
}
