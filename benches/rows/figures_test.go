// Tests the report's arithmetic, above all with costs near zero and with missing runs.

package main

import (
	"math"
	"slices"
	"strings"
	"testing"

	"stele.dev/benches/launcher"
)

func TestEachCostHasItsOwnMedian(t *testing.T) {
	odd := medians([]sample{{1, 30}, {100, 10}, {2, 20}})
	if odd != (sample{2, 20}) {
		t.Errorf("of three runs: %v", odd)
	}
	even := medians([]sample{{4}, {1}, {2}, {100}})
	if even != (sample{3}) {
		t.Errorf("of four runs: %v", even)
	}
}

func TestAShareOfNoiseIsABound(t *testing.T) {
	cases := []struct {
		own, base float64
		want      string
	}{
		{1, 2, "0.50"},
		{0.012, 1, "0.012"},
		{-0.002, 0.1, "<0.010"},
		{0.005, 0, ">5.00"},
		{0.5, -1, ">500"},
		{0, 0, "-"},
	}
	for _, c := range cases {
		got := shareOf(sample{cpuTimeSeconds: c.own}, sample{cpuTimeSeconds: c.base}, cpuTimeSeconds)
		if got.String() != c.want {
			t.Errorf("%v s of %v s: got %v, want %s", c.own, c.base, got, c.want)
		}
	}
}

func TestGeometricMean(t *testing.T) {
	if got := geometricMean([]float64{0.25, 4, 0.125}); math.Abs(got-0.5) > 1e-12 {
		t.Errorf("got %v, want 0.5", got)
	}
}

func cpuResult(name string, steleSeconds, etcdSeconds float64) result {
	runs := map[string][]sample{
		"stele": {{cpuTimeSeconds: steleSeconds}},
		"etcd":  {{cpuTimeSeconds: etcdSeconds}},
	}
	return result{name: name, ops: 1, runs: runs}
}

func TestTheMeanHasOnlyMeasuredCoreRows(t *testing.T) {
	addedRow := cpuResult("added", 9, 1)
	addedRow.isAdded = true
	failedRow := cpuResult("failed", 1, 1)
	delete(failedRow.runs, "stele")
	results := []result{cpuResult("half", 1, 2), addedRow, failedRow, cpuResult("double", 2, 1)}

	got := comparison{"stele", "etcd"}.summarize(results, cpuTimeSeconds)
	if !slices.Equal(got.core, []float64{0.5, 2}) || got.worstName != "added" {
		t.Errorf("got %+v", got)
	}
}

func TestTheSummaryNamesWhatLimitsTheMean(t *testing.T) {
	var text strings.Builder
	printer := newPrinter(&text, []launcher.Target{{Name: "etcd"}, {Name: "stele"}})
	printer.add([]result{cpuResult("plain", 1, 1), cpuResult("free-on-etcd", 0.004, 0)})
	printer.printSummary()
	for _, want := range []string{"2.000, over only 2 of the 87 core rows", "which affects free-on-etcd"} {
		if !strings.Contains(text.String(), want) {
			t.Errorf("%q is missing in:\n%s", want, text.String())
		}
	}
}
