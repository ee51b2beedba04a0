// Tests the command line, and the rows that it selects.

package main

import (
	"os"
	"slices"
	"strings"
	"testing"
)

// parse uses the test's own program in place of the servers. Nothing starts it.
func parse(t *testing.T, line string) (options, error) {
	t.Setenv("STELE_REFERENCE_ETCD", os.Args[0])
	t.Setenv("STELE_BINARY", os.Args[0])
	return readOptions(strings.Fields(strings.ReplaceAll(line, "PROGRAM", os.Args[0])))
}

func selectedNames(t *testing.T, line string) []string {
	o, err := parse(t, line)
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, g := range o.groups {
		for _, r := range emptyResults(g) {
			names = append(names, r.name)
		}
	}
	return names
}

func TestBadOptionsAreNamed(t *testing.T) {
	for _, line := range []string{
		"--members 2", "--runs 0", "--scale 0", "--key-bytes 39", "--key-bytes 1025", "--value-factor 0",
		"--value-factor NaN", "--txn-ops 129", "--quiet 0s", "--port 65531", "--only (", "--only nothing",
		"--only ^2GB/", "--also PROGRAM", "--also a/b=PROGRAM", "--also etcd=PROGRAM", "--also old=/missing",
		"--out=", "--unknown", "delete",
	} {
		_, err := parse(t, line)
		option := strings.Trim(strings.Fields(line)[0], "-=")
		if err == nil || !strings.Contains(err.Error(), option) {
			t.Errorf("%s: got %v", line, err)
		}
	}
}

func TestAnotherBinaryIsComparedBothWays(t *testing.T) {
	o, err := parse(t, "--also old=PROGRAM")
	if err != nil {
		t.Fatal(err)
	}
	want := []comparison{{"stele", "etcd"}, {"old", "etcd"}, {"stele", "old"}}
	if got := comparisons(o.targets); !slices.Equal(got, want) {
		t.Errorf("got %v", got)
	}
}

func TestADeletionComesWithItsCompaction(t *testing.T) {
	want := []string{"delete/1-key", "delete/1-key-and-compact"}
	for _, line := range []string{"--only /1-key$", "--only /1-key-and-compact"} {
		if got := selectedNames(t, line); !slices.Equal(got, want) {
			t.Errorf("%s: got %v", line, got)
		}
	}
}

func TestOnlyAllSelectsTheLargeRow(t *testing.T) {
	const name = "2GB/start-with-corrupt-check"
	if slices.Contains(selectedNames(t, ""), name) {
		t.Error("a default run has the row")
	}
	if !slices.Contains(selectedNames(t, "--all"), name) {
		t.Error("--all lacks the row")
	}
}
