package main

import (
	"bytes"
	"compress/flate"
	"encoding/xml"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
	"stele.dev/benches/report"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func deflated(value []byte) float64 {
	var out bytes.Buffer
	writer := must(flate.NewWriter(&out, flate.BestSpeed))
	must(writer.Write(value))
	must(0, writer.Close())
	return float64(out.Len())
}

func TestValuesVaryAndCompressAsTheirSamples(t *testing.T) {
	for kind, samples := range must(readSamples()) {
		for _, s := range samples {
			value := s.fill(nil, 1, time.Minute)
			if len(value) != s.size() || len(s.times) == 0 || bytes.Equal(value, s.fill(nil, 2, time.Minute)) {
				t.Errorf("%s: %d bytes of %d, %d times, or equal objects", kind, len(value), s.size(), len(s.times))
			}
			if longest := s.Names[len(s.Names)-1]; bytes.Contains(value, []byte(longest)) {
				t.Errorf("%s: the name %s is left", kind, longest)
			}
			if change := deflated(value) / deflated(s.Value); change < 0.95 || change > 1.1 {
				t.Errorf("%s: the compressed size has changed by the factor %.2f", kind, change)
			}
		}
	}
}

func TestPodsHaveUniqueKeysAndTheirMeanSize(t *testing.T) {
	for _, p := range profiles {
		pods, keys, total := must(newDataset(p)).pods, map[string]bool{}, 0
		const count = 5000
		for i := range count {
			keys[pods.key(i)] = true
			total += pods.sample(i * changingPodStep).size()
		}
		if len(keys) != count || math.Abs(float64(total/count-p.podBytes)) > 100 {
			t.Errorf("%s: %d keys, and a mean of %d bytes", p.name, len(keys), total/count)
		}
	}
}

func TestTheCodecKeepsEverythingButValues(t *testing.T) {
	pod := must(readSamples())["pod"][0]
	record := func(stamp time.Duration) *mvccpb.KeyValue {
		return &mvccpb.KeyValue{Key: bytes.Repeat([]byte("k"), 200), ModRevision: 300, Lease: -1, Value: pod.fill(nil, 1, stamp)}
	}
	sent := &pb.WatchResponse{Header: &pb.ResponseHeader{Revision: 9}, Events: []*mvccpb.Event{{Kv: record(7), PrevKv: record(5)}}}
	wire := must(proto.Marshal(sent))
	var pieces mem.BufferSlice
	for piece := range slices.Chunk(wire, 7) {
		pieces = append(pieces, mem.SliceBuffer(piece))
	}
	got := &pb.WatchResponse{}
	must(0, abridgingCodec{}.Unmarshal(pieces, got))
	if length, stamp := readAbridged(got.Events[0].Kv.Value); length != pod.size() || stamp != 7 {
		t.Errorf("length %d, stamp %d", length, stamp)
	}
	got.Events[0].Kv.Value, got.Events[0].PrevKv.Value = sent.Events[0].Kv.Value, sent.Events[0].PrevKv.Value
	if !proto.Equal(got, sent) {
		t.Error("another field has changed")
	}
	if (abridgingCodec{}).Unmarshal(pieces[:len(pieces)-1], got) == nil {
		t.Error("a truncated response was decoded")
	}
}

func TestTheReportHasMediansAndRatios(t *testing.T) {
	run := func(target string, p99s ...float64) *result {
		r := &result{Target: target, Profile: "1500"}
		for i, p99 := range p99s {
			r.Windows = append(r.Windows, window{EndSeconds: float64(30 * (i + 1)), Latencies: map[string]report.Latency{"get": {P99: p99}}, HasNeighbour: i == 3})
		}
		return r
	}
	results := []*result{run("etcd", 20, 40, 400, 80), run("stele", 1, 2, 3, 4), run("stele", 4, 4, 8, 12), run("stele", 9, 9, 90, 90), {Target: "stele", Profile: "1500", Failure: "no start"}}
	expectRows(t, results,
		"failed runs 0 of 1 1 of 4",
		"p99 of get, ms 40.0 4.00 0.10",
		"p99 of get, worst window / median 10.0 2.00",
		"p99 of get, beside the neighbour / before 2.00 3.00",
	)
	svg := chart(results, "<caption>")
	if err := xml.Unmarshal([]byte(svg), new(struct{})); err != nil || strings.Contains(svg, "NaN") {
		t.Errorf("%v in %s", err, svg)
	}
}

func TestBadOptionsAreNamed(t *testing.T) {
	for arguments, part := range map[string]string{
		"--profile 7":                `--profile "7"`,
		"--kubernetes 1.2":           `--kubernetes "1.2"`,
		"--members 2":                "--members 2",
		"--duration 45s":             "multiple of --window",
		"--duration 0s":              "at least 1s",
		"--duration 20s --neighbour": "two windows",
		"--target other":             `--target "other"`,
		"--sequential --cold":        "--cold has no effect",
		"stele":                      "not an option",
	} {
		if _, err := readOptions(strings.Fields(arguments)); err == nil || !strings.Contains(err.Error(), part) {
			t.Errorf("%s: %v", arguments, err)
		}
	}
}
