// Runs the members under callgrind, controls it through vgdb, and reads its profiles.

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"stele.dev/benches/launcher"
	"stele.dev/benches/proc"
)

// The places in counts.
const (
	instructions = iota
	codeMisses
	dataMisses
	secondLevelMisses
	allocations
	copies
	copyStores
)

var labels = [...]string{
	instructions:      "instructions",
	codeMisses:        "first-level misses of code",
	dataMisses:        "first-level misses of data",
	secondLevelMisses: "second-level misses",
	allocations:       "allocations",
	copies:            "calls of memcpy and memmove",
	copyStores:        "their stores",
}

type counts [len(labels)]float64

// A recording has the sums over the members.
type recording struct {
	counts counts
	length time.Duration
}

// The caches have fixed sizes, so that counts from different machines are comparable. addProfile
// needs plain names and positions.
var callgrindFlags = []string{
	"--tool=callgrind", "--instr-atstart=no", "--separate-recs=1",
	"--cache-sim=yes", "--I1=32768,8,64", "--D1=32768,8,64", "--LL=524288,8,64",
	"--compress-strings=no", "--compress-pos=no",
}

// The columns of a line of costs, after its position: instructions, reads and writes, and then their
// misses in the first and in the last level.
const events = "events: Ir Dr Dw I1mr D1mr D1mw ILmr DLmr DLmw"

var (
	// Rust and C++ both allocate through these functions. jemalloc's may have a prefix.
	allocator = regexp.MustCompile(`^(_rjem_)?(malloc|calloc|realloc|mallocx|rallocx|memalign|posix_memalign|aligned_alloc)$`)
	// glibc has a variant for each processor, such as __memcpy_avx_unaligned_erms.
	copier = regexp.MustCompile(`^(__)?mem(cpy|move)($|[_@])`)
)

type profiler struct {
	cluster *launcher.Cluster
	// callgrind numbers the profiles of a process from 1.
	dumps int
}

// underCallgrind makes the members start under callgrind, which counts nothing until it is told to.
func underCallgrind(c *launcher.Cluster) *profiler {
	p := &profiler{cluster: c}
	c.LaunchMember = func(member int, command *exec.Cmd) error {
		own := []string{p.pipesFlag(), "--callgrind-out-file=" + p.dumpStem(member)}
		return c.Launch(launcher.MemberName(member), exec.Command("valgrind", slices.Concat(callgrindFlags, own, command.Args)...))
	}
	return p
}

// pipesFlag keeps vgdb's pipes in the run's folder, because a killed valgrind does not remove them.
func (p *profiler) pipesFlag() string {
	return "--vgdb-prefix=" + filepath.Join(p.cluster.TempDir, "vgdb")
}

func (p *profiler) dumpStem(member int) string {
	return filepath.Join(p.cluster.TempDir, "callgrind-"+launcher.MemberName(member))
}

// command returns when all members have executed it. They get it at the same time, so that their
// recordings cover the same period.
func (p *profiler) command(ctx context.Context, words ...string) error {
	failures := make([]error, p.cluster.Size)
	var all sync.WaitGroup
	for member, pid := range p.cluster.Pids() {
		all.Go(func() {
			vgdb := exec.CommandContext(ctx, "vgdb", p.pipesFlag(), fmt.Sprint("--pid=", pid))
			vgdb.Args = append(vgdb.Args, words...)
			if output, err := vgdb.CombinedOutput(); err != nil {
				failures[member] = fmt.Errorf("%s: %w: %s", vgdb, err, output)
			}
		})
	}
	all.Wait()
	return errors.Join(failures...)
}

// record counts what the members do during the work, and keeps their profiles beside their logs.
func (p *profiler) record(ctx context.Context, name string, work func() error) (recording, error) {
	var r recording
	if err := p.command(ctx, "zero"); err != nil {
		return r, err
	}
	begun := time.Now()
	if err := work(); err != nil {
		return r, err
	}
	r.length = time.Since(begun)
	if err := p.command(ctx, "dump"); err != nil {
		return r, err
	}
	p.dumps++

	for member := range p.cluster.Size {
		profile, err := os.ReadFile(fmt.Sprint(p.dumpStem(member), ".", p.dumps))
		if err != nil {
			return r, err
		}
		kept := fmt.Sprintf("%s-%s-%s.callgrind", p.cluster.LogStem, launcher.MemberName(member), name)
		if err := os.WriteFile(kept, profile, 0o644); err != nil {
			return r, err
		}
		if err := r.counts.addProfile(string(profile)); err != nil {
			return r, fmt.Errorf("%s: %w", kept, err)
		}
	}
	return r, nil
}

// addProfile reads callgrind's format. After "fn=NAME" come the lines with that function's own costs.
// A call has three lines: "cfn=NAME", "calls=COUNT ...", and the costs of all that it has executed.
func (c *counts) addProfile(profile string) error {
	if !strings.Contains(profile, "\n"+events+"\n") {
		return fmt.Errorf("the line %q is missing", events)
	}
	var function, called string
	isOfCall := false
	for line := range strings.Lines(profile) {
		label, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		var err error
		switch {
		case label == "fn":
			function = value
		case label == "cfn":
			called = value
		case label == "calls":
			err = c.addCalls(function, called, value)
		case line[0] >= '0' && line[0] <= '9' && !isOfCall:
			err = c.addCosts(function, line)
		}
		if err != nil {
			return fmt.Errorf("%q: %w", line, err)
		}
		isOfCall = label == "calls"
	}
	return nil
}

// addCalls leaves out a call from one such function to another, which is part of the first call.
func (c *counts) addCalls(function, called, text string) error {
	calls, err := proc.NumberAfter(text, "")
	if allocator.MatchString(called) && !allocator.MatchString(function) {
		c[allocations] += calls
	}
	if copier.MatchString(called) && !copier.MatchString(function) {
		c[copies] += calls
	}
	return err
}

func (c *counts) addCosts(function, line string) error {
	// A line leaves out the zeros at its end.
	cost := map[string]float64{}
	names := strings.Fields(events)
	for column, text := range strings.Fields(line) {
		number, err := strconv.ParseFloat(text, 64)
		if err != nil {
			return err
		}
		cost[names[column]] = number
	}

	c[instructions] += cost["Ir"]
	c[codeMisses] += cost["I1mr"]
	c[dataMisses] += cost["D1mr"] + cost["D1mw"]
	c[secondLevelMisses] += cost["ILmr"] + cost["DLmr"] + cost["DLmw"]
	if copier.MatchString(function) {
		c[copyStores] += cost["Dw"]
	}
	return nil
}
