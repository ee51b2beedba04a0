// The load of --sequential: one client of a follower starts each call when the last has ended.
// Nothing is batched, so this shows the whole path of a call. The store begins empty.

package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	sequentialKeys       = 500
	sequentialValueBytes = 256
)

// Each kind has one window, in this order.
var sequentialKinds = []string{"get", "put"}

type sequentialClient struct {
	*clientv3.Client
	revisions [sequentialKeys]int64
	value     [sequentialValueBytes]byte
}

func sequentialKey(number int) string { return fmt.Sprintf("/sequential/%04d", number) }

func (s *sequentialClient) put(ctx context.Context, number int) error {
	rand.Read(s.value[:])
	response, err := s.Do(ctx, putOp(sequentialKey(number), s.value[:]))
	if err == nil {
		s.revisions[number] = response.Put().Header.Revision
	}
	return err
}

func (s *sequentialClient) get(ctx context.Context, number int) error {
	response, err := s.Get(ctx, sequentialKey(number))
	if err == nil && (len(response.Kvs) != 1 || response.Kvs[0].ModRevision != s.revisions[number]) {
		return fmt.Errorf("revision %d was acknowledged, but the response has %v", s.revisions[number], response.Kvs)
	}
	return err
}

func runSequential(ctx context.Context, o options, c *cluster, out *result) error {
	if err := c.Start(ctx); err != nil {
		return err
	}
	term, err := c.LeadFromFirst(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 2*(o.duration+callTimeout))
	defer cancel()
	follower, s := c.Size-1, &sequentialClient{}
	if s.Client, err = c.Connect(ctx, follower); err != nil {
		return err
	}
	defer s.Close()
	for number := range sequentialKeys {
		if err := s.put(ctx, number); err != nil {
			return fmt.Errorf("loading %s: %w", sequentialKey(number), err)
		}
	}
	if err := c.awaitIdle(ctx); err != nil {
		return err
	}
	m := &meter{recorder: newRecorder(), cluster: c, counts: startCounts(ctx, c, o.hasTracepoints)}
	defer m.counts.close()
	out.NotCounted, out.Sequential = m.counts.missing, map[string]window{}
	calls := map[string]func(context.Context, int) error{"get": s.get, "put": s.put}
	for _, kind := range sequentialKinds {
		if err := m.begin(); err != nil {
			return err
		}
		for turn, begun := 0, time.Duration(0); begun < o.duration; turn, begun = turn+1, m.recorder.now() {
			if err := calls[kind](ctx, turn%sequentialKeys); err != nil {
				return fmt.Errorf("a %s of %s: %w", kind, sequentialKey(turn%sequentialKeys), err)
			}
			m.recorder.finish(kind, begun)
		}
		w, err := m.closeWindow()
		if err != nil {
			return err
		}
		out.Sequential[kind] = w
		fmt.Printf("%.0f %ss a second\n", w.calls()/w.Seconds, kind)
	}
	status, err := s.Status(ctx, c.ClientAddress(follower))
	if err == nil && status.RaftTerm != term {
		return fmt.Errorf("the term went from %d to %d, so the client's member may have led; run again", term, status.RaftTerm)
	}
	return err
}
