// Tests the counts, their division by calls, and the options that choose the load.

package main

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"stele.dev/benches/launcher"
	"stele.dev/benches/proc"
	"stele.dev/benches/report"
)

func expectRows(t *testing.T, results []*result, rows ...string) {
	t.Helper()
	text := strings.Join(strings.Fields(summary(results)), " ")
	for _, row := range rows {
		if !strings.Contains(text, row) {
			t.Errorf("no %q in %s", row, text)
		}
	}
}

func busyWindow(gets int) window {
	return window{
		Seconds: 2, ServerCPU: 50,
		Latencies: map[string]report.Latency{"get": {Calls: gets, P50: 3}, "watch": {Calls: 77}, "start": {Calls: 77}},
		Threads:   map[string]proc.ThreadUse{"log": {Seconds: 0.25, Sleeps: 1000}, "rpc": {Seconds: 0.75, Sleeps: 3000}},
		Counts:    map[string]float64{systemCalls: 8000},
	}
}

func TestCostsAreTotalsDividedByCalls(t *testing.T) {
	noisy := busyWindow(1)
	noisy.HasNeighbour = true
	results := []*result{{Target: "etcd", Windows: []window{busyWindow(100), busyWindow(300), noisy}}}
	for _, gets := range []int{100, 1000, 500} {
		results = append(results, &result{Target: "stele", Windows: []window{busyWindow(gets)}})
	}
	expectRows(t, results, "calls a second 100 250 2.50", "CPU per call, us 5000 2000 0.40", "sleeps per call 20.0 8.00 0.40",
		"system calls per call 40.0 16.0 0.40", "threads of stele CPU per call, us sleeps per call log 500 2.00 rpc 1500 6.00")
	expectRows(t, []*result{{Target: "stele", Sequential: map[string]window{"get": busyWindow(400)}}},
		"gets a second 200", "sleeps per get 10.0", "p50 of get, ms 3.00", "log 625 2.50")
}

func TestAMissingCountIsExplainedAndNotZero(t *testing.T) {
	all := &counts{missing: map[string]string{}}
	all.add(systemCalls, func() (reading, error) { return nil, errors.New("permission denied") })
	w := busyWindow(100)
	w.Counts = must(all.take())
	expectRows(t, []*result{{Target: "etcd", Windows: []window{busyWindow(100)}}, {Target: "stele", Windows: []window{w}, NotCounted: all.missing}},
		"system calls per call 80.0 - -", "stele: system calls were not counted: permission denied")
}

func TestSourcesMayStartAndEnd(t *testing.T) {
	if got := (reading{1: 15, 3: 2}).since(reading{1: 10, 2: 500}); got != 7 {
		t.Error(got)
	}
}

func TestSegmentsComeFromTCPInfo(t *testing.T) {
	order := binary.NativeEndian
	header := func(length, kind uint16) []byte { return order.AppendUint16(order.AppendUint16(nil, length), kind) }
	info := order.AppendUint32(order.AppendUint32(bytes.Repeat([]byte{9}, 152), 30), 12)
	attributes := slices.Concat(header(5, 8), make([]byte, 4), header(164, diagInfo), info)
	if got := must(dataSegments(attributes)); got != 42 {
		t.Error(got)
	}
	for _, bad := range [][]byte{nil, header(0, 8), attributes[:100], append(header(108, diagInfo), info[:104]...)} {
		if _, err := dataSegments(bad); err == nil {
			t.Errorf("%v was accepted", bad)
		}
	}
}

func TestIncompressibleValuesKeepSizeAndStamp(t *testing.T) {
	p := profiles[0]
	p.isIncompressible = true
	for _, r := range must(newDataset(p)).all() {
		value := r.value(nil, 1, 0, 7)
		if len(value) != r.sample(1).size() || binary.LittleEndian.Uint64(value[len(value)-stampBytes:]) != 7 {
			t.Errorf("%s: the size or the stamp has changed", r.name)
		}
		if versions := append(value, r.value(nil, 1, 0, 8)...); deflated(versions) < 0.97*float64(len(versions)) {
			t.Errorf("%s: two versions compress", r.name)
		}
	}
}

func TestTheDefaultIsThreeMembersWithTLS(t *testing.T) {
	for _, variable := range launcher.BinaryVariables {
		t.Setenv(variable, must(os.Executable()))
	}
	for arguments, want := range map[string]string{
		"":            "three members with TLS",
		"--no-tls":    "three members without TLS",
		"--members 1": "one member with TLS",
	} {
		if got := must(readOptions(strings.Fields(arguments))).setup(); got != want {
			t.Errorf("%q: %s", arguments, got)
		}
	}
}
