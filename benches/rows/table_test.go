// Tests the rules that the table and its data must follow.

package main

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// If this test fails, the geometric mean is no longer comparable with earlier ones. Use `added`.
func TestTheCoreRowsAreUnchanged(t *testing.T) {
	var lines []string
	for _, g := range table(defaultShape) {
		for _, r := range g.rows {
			if !r.isAdded {
				lines = append(lines, fmt.Sprintln(r.names(g)[0], r.ops, r.clients))
			}
		}
	}
	digest := fmt.Sprintf("%x", sha256.Sum256([]byte(strings.Join(lines, ""))))
	if len(lines) != coreRows || !strings.HasPrefix(digest, "ad0b167c1eccfd27") {
		t.Errorf("%d core rows, with the digest %s", len(lines), digest)
	}
}

func TestNoCompactionPaysForAnEarlierRow(t *testing.T) {
	for _, g := range table(defaultShape) {
		hasLeftovers := g.setup != nil
		for _, r := range g.rows {
			if r.hasCompaction && hasLeftovers {
				t.Errorf("%s follows a setup, or a row without a compaction", r.names(g)[0])
			}
			hasLeftovers = hasLeftovers || !r.hasCompaction
		}
	}
}

func TestKeysHaveTheirLengthAndOrder(t *testing.T) {
	for _, keyBytes := range []int{minKeyBytes, maxKeyBytes} {
		s := defaultShape
		s.keyBytes = keyBytes
		d := s.data(1, 1000, 256)
		var keys []string
		for i := range d.keys {
			key := d.key(i)
			if len(key) != keyBytes || d.number([]byte(key)) != i {
				t.Fatalf("key %d is %s", i, key)
			}
			keys = append(keys, key)
		}
		if !slices.IsSorted(keys) {
			t.Errorf("keys of %d bytes do not sort by their number", keyBytes)
		}
	}
}

func TestAWrongAnswerOfOneClientFailsTheRow(t *testing.T) {
	op := func(i int) { expect("is right", i != 57, true) }
	err := try(func() { parallel(100, 8, op) })
	if err == nil || err.Error() != "is right: got false, want true" {
		t.Errorf("got %v", err)
	}
}
