package main

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func progressAt(revision int64) *clientv3.WatchResponse {
	return &clientv3.WatchResponse{Header: &pb.ResponseHeader{Revision: revision}}
}

// eventAt has a header that is ahead of its event.
func eventAt(revision int64) *clientv3.WatchResponse {
	response := progressAt(revision + 100)
	response.Events = []*clientv3.Event{{Kv: &mvccpb.KeyValue{Key: []byte("pod"), ModRevision: revision}}}
	return response
}

func TestOnlyWaitingReadsAskForProgressAndAtMostEveryInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCache(1)
		revision := int64(1)
		go c.askForProgress(t.Context(), func(context.Context) error {
			revision++
			return c.apply(progressAt(revision), false)
		})
		for i, want := range []time.Duration{0, 0, progressInterval, progressInterval} {
			begun := time.Now()
			must(0, c.await(t.Context(), int64(i+1)))
			if waited := time.Since(begun); waited != want {
				t.Errorf("read %d waited %v instead of %v", i, waited, want)
			}
		}
		time.Sleep(time.Second)
		if revision != 4 {
			t.Errorf("%d requests instead of 3", revision-1)
		}
	})
}

func TestTheCacheRefusesAnEventBehindProgress(t *testing.T) {
	c := newCache(1)
	must(0, c.apply(eventAt(2), true))
	must(0, c.apply(eventAt(3), true))
	must(0, c.apply(progressAt(5), true))
	if c.versionOf("pod") != 3 || c.versionOf("other") != 1 {
		t.Errorf("the changes are %v", c.changes)
	}
	if c.apply(eventAt(5), true) == nil {
		t.Error("the late event was accepted")
	}
}
