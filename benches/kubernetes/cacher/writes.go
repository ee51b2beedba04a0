// Writes another resource at a fixed rate. These writes advance the store's revision, but cause no
// event for the cache of the pods.

package main

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"stele.dev/benches/launcher"
)

const (
	leaseKeys  = 500
	leaseBytes = 500
	// Limits the writes in flight, and the time of a read.
	callTimeout = 10 * time.Second
	// With a smaller share of the planned rate, the report would name the wrong rate.
	minRateShare = 0.9
)

type writer struct {
	client *clientv3.Client
	// Ends the run, if a write fails.
	abort context.CancelCauseFunc
	// The revision of a recently acknowledged write.
	revision atomic.Int64
}

// during writes until the work has returned. A write starts whether or not earlier ones have ended.
func (w *writer) during(ctx context.Context, rate int, work func() error) error {
	if rate == 0 {
		return work()
	}
	planning, stop := context.WithCancel(ctx)
	var writes sync.WaitGroup
	started := 0
	begun := time.Now()
	writes.Go(func() {
		interval := time.Second / time.Duration(rate)
		for launcher.Sleep(planning, time.Duration(started)*interval-time.Since(begun)) {
			key := fmt.Sprintf("%s/leases/node-%d", registryPrefix, started%leaseKeys)
			writes.Go(func() { w.put(ctx, key) })
			started++
		}
	})
	err := work()
	stop()
	writes.Wait()
	if err != nil {
		return err
	}
	if reached := float64(started) / time.Since(begun).Seconds(); reached < minRateShare*float64(rate) {
		return fmt.Errorf("only %.0f of %d writes a second were made; use an idle machine or lower --writes", reached, rate)
	}
	return nil
}

func (w *writer) put(ctx context.Context, key string) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	response, err := w.client.Put(ctx, key, strings.Repeat("x", leaseBytes))
	if err != nil {
		w.abort(fmt.Errorf("writing %s: %w", key, err))
		return
	}
	w.revision.Store(response.Header.Revision)
}
