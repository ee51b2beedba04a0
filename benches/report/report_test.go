package report

import (
	"math"
	"strings"
	"testing"
	"time"
)

func TestPercentilesAreMeasuredValues(t *testing.T) {
	var times []time.Duration
	for i := range 200 {
		times = append(times, time.Duration(200-i)*time.Second)
	}
	if got := LatencyOf(times); got != (Latency{200, 100_500, 100_000, 198_000, 200_000}) {
		t.Errorf("%+v", got)
	}
}

func TestATableHasMediansAndShowsWhatIsMissing(t *testing.T) {
	var f Figures
	for _, value := range []float64{9, 1, math.NaN(), 2} {
		f.Add("get", "stele", value)
	}
	f.Add("get", "etcd", 40)
	f.Add("put", "etcd", 300)

	table := Align(f.Table("ms", []string{"etcd", "stele"}, []Comparison{{"stele", "etcd"}}))
	if strings.Join(strings.Fields(table), " ") != "ms etcd stele stele/etcd get 40.0 2.00 0.050 put 300 - -" {
		t.Error(table)
	}
}
