// Tests how profiles become figures.

package main

import (
	"slices"
	"strings"
	"testing"
	"time"

	"stele.dev/benches/report"
)

const profile = `# callgrind format
` + events + `
summary: 9999 9999

fn=stele::put
0 100 10 20 1 2 3 4 5 6
cfn=realloc
calls=7 0
0 5000 5000 5000
cfn=__memcpy_avx_unaligned_erms
calls=3 250
0 5000 5000 5000
cfn=stele::memcpy_like
calls=50 0
0 5000
0 10

fn=realloc
0 30
cfn=malloc
calls=7 0
0 5000

fn=__memcpy_avx_unaligned_erms
250 40 8 9
`

func TestAProfileCountsEachCostOnce(t *testing.T) {
	var got counts
	if err := got.addProfile(profile); err != nil {
		t.Fatal(err)
	}
	want := counts{instructions: 180, codeMisses: 1, dataMisses: 5, secondLevelMisses: 15, allocations: 7, copies: 3, copyStores: 9}
	if got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestAProfileWithOtherColumnsIsRefused(t *testing.T) {
	if new(counts).addProfile(strings.Replace(profile, " Dr Dw", "", 1)) == nil {
		t.Error("it was accepted")
	}
}

func TestIdleWorkIsSubtractedByTime(t *testing.T) {
	busy := recording{counts{instructions: 5000}, 2 * time.Second}
	idle := recording{counts{instructions: 2000}, 4 * time.Second}
	var figures report.Figures
	addFigures(&figures, "stele", busy, idle, 10)
	if got := figures.Table("", []string{"stele"}, nil)[1]; !slices.Equal(got, []string{"instructions", "400"}) {
		t.Error(got)
	}
}
