package main

import (
	"slices"
	"strings"
	"testing"
	"time"

	"stele.dev/benches/launcher"
)

func TestDelayedActionsRunInOrderAndNeverEarly(t *testing.T) {
	var queue delayQueue
	var done []int
	for i, second := range []int64{9, 2, 2, 1, 3} {
		queue.add(time.Unix(second, 0), func() error {
			done = append(done, i)
			return nil
		})
	}
	must(0, queue.release(time.Unix(2, 0)))
	if !slices.Equal(done, []int{3, 1, 2}) || len(queue) != 2 {
		t.Errorf("%v have run, and %d wait", done, len(queue))
	}
}

func TestSyncsEndWithTheStall(t *testing.T) {
	d := disk{syncTime: time.Second, stalledUntil: time.Unix(10, 0)}
	for begun, want := range map[int64]int64{0: 10, 7: 10, 10: 11} {
		if end := d.endOfSync(time.Unix(begun, 0)).Unix(); end != want {
			t.Errorf("a sync from %d ends at %d instead of %d", begun, end, want)
		}
	}
}

func TestFindingsHaveMediansAndShowMissingTargets(t *testing.T) {
	var found findings
	for _, run := range [][]float64{{1, 30}, {2.5, 10}, {9, 20}} {
		found.add("stele", "get", "R", run)
	}
	table := found.table("zones", []launcher.Target{{Name: "etcd"}, {Name: "stele"}})
	if strings.Join(strings.Fields(table), " ") != "zones minimum etcd stele get R - 2.50, 20" {
		t.Error(table)
	}
}
