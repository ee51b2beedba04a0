// Plants each kind of wrong data that the comparison must find.

package main

import (
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

func TestCompareFindsWrongData(t *testing.T) {
	type data = map[string]*mvccpb.KeyValue
	for expected, plant := range map[string]func(data){
		"":             func(data) {},
		"counter is 4": func(stored data) { stored["counter/0"].Value = []byte("4") },
		"counter is 7": func(stored data) { stored["counter/0"].Value = []byte("7") },
		"is lost":      func(stored data) { delete(stored, "put/a") },
		"2 times":      func(stored data) { stored["put/a"].Version = 2 },
		"skipped":      func(stored data) { stored["put/a"].ModRevision = 8 },
	} {
		m := &measurement{
			counters: []counter{{acknowledged: 5, unknown: 1}},
			clients:  []*client{{acknowledged: []string{"put/a"}, watched: map[int64]bool{9: true}, watchedUpTo: 9}},
		}
		stored := data{"counter/0": {Value: []byte("6")}, "put/a": {Version: 1, ModRevision: 9}}
		plant(stored)
		m.compare(stored)
		if found := strings.Join(m.violations, "; "); !strings.Contains(found, expected) || expected == "" && found != "" {
			t.Errorf("expected %q, found %q", expected, found)
		}
	}
}
