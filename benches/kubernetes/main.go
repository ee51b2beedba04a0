// Command kubeload puts the load of a Kubernetes cluster on etcd and on stele, and compares them.
//
//	options ── run ─┬─ cluster, dataset     start the servers and load them
//	                ├─ schedule, calls      the mix, with watchers, cache and neighbour
//	                ├─ sequential           or one client that waits for each response
//	                ├─ upkeep               or an operator's work beside the mix
//	                ├─ windows, usage       what happened in each window
//	                ├─ counts               system calls, peer traffic and syncs
//	                └─ afterwards           restart, snapshot, join, compacted size
//	    figures, costs, tables, chart       the report
//	    conditions ─┬─ link, disk           instead of run: delayed packets and syncs
//	                ├─ slow_disk, distance  the measurements under these conditions
//	                ├─ scarce_cpu           a busy host and half a CPU, without delays
//	                ├─ race ─┬─ quota       races for one key: of API servers,
//	                │        └─ contest     and of plain clients
//	                └─ findings, goals      their report
//
// In the mix, calls start on a schedule, and latency counts from the planned start. A server
// that pauses therefore cannot hide the pause by slowing the client down.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"syscall"
	"time"
)

func main() {
	o, err := readOptions(os.Args[1:])
	if errors.Is(err, flag.ErrHelp) {
		return
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "%v\n--help lists the options.\n", err)
		os.Exit(2)
	}
	// The client shares the cores with the server, so it spends memory to save CPU time.
	debug.SetGCPercent(800)
	// A closed stdout must not end the program before it has removed the servers' data.
	signal.Ignore(syscall.SIGPIPE)
	signals := []os.Signal{syscall.SIGINT, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) {
		signals = append(signals, syscall.SIGHUP)
	}
	ctx, stop := signal.NotifyContext(context.Background(), signals...)
	err = runAll(ctx, o)
	stop()
	if err != nil {
		fmt.Fprintf(os.Stderr, "\nFAILED\n%v\n", err)
		os.Exit(1)
	}
}

// runAll lets the targets take turns. A failed run does not stop the others.
func runAll(ctx context.Context, o options) error {
	if err := errors.Join(os.MkdirAll(o.out, 0o755), os.MkdirAll(o.data, 0o755)); err != nil {
		return err
	}
	if o.conditions != nil {
		return runConditions(ctx, o)
	}
	var results []*result
	var failures []error
	for number := 1; number <= o.runs; number++ {
		for _, p := range o.profiles {
			for _, t := range o.targetsOf(p) {
				if ctx.Err() != nil {
					break
				}
				r := &result{Target: t.name, Profile: p.name, Members: o.members, HasTLS: o.hasTLS, Kubernetes: o.kubernetes, Run: number}
				fmt.Printf("\n== %s, %s, %s, run %d of %d\n", t.name, o.title(p), o.setup(), number, o.runs)
				if err := run(ctx, o, p, t, r); err != nil {
					r.Failure = err.Error()
					fmt.Printf("FAILED: %v\n", err)
					failures = append(failures, fmt.Errorf("%s: %w", r.name(), err))
				}
				results = append(results, r)
				// Saved after each run, so that a long series can be read while it goes on.
				if err := save(o, results); err != nil {
					return err
				}
			}
		}
	}
	fmt.Printf("\n%s\nThe results and the servers' logs are in %s\n", summary(results), o.out)
	return errors.Join(append(failures, ctx.Err())...)
}

func save(o options, results []*result) error {
	text, err := json.MarshalIndent(map[string]any{"arguments": os.Args[1:], "runs": results}, "", " ")
	if err != nil {
		return err
	}
	write := func(name, text string) error {
		return os.WriteFile(filepath.Join(o.out, name), []byte(text), 0o644)
	}
	// Only runs with windows have a course over time to draw.
	if !o.isSequential && !o.hasUpkeep {
		err = write("kubernetes.svg", chart(results, o.caption()))
	}
	return errors.Join(err, write("kubernetes.json", string(text)), write("kubernetes.txt", summary(results)))
}

// sleep returns false if the context ends first.
func sleep(ctx context.Context, length time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(length):
		return true
	}
}

// retry repeats the attempt until it succeeds, the patience is over, or the context ends.
func retry(ctx context.Context, patience time.Duration, attempt func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for begun := time.Now(); ; {
		err := attempt(ctx)
		// The pauses grow, so that they add at most 2 % to a long time that is being measured.
		if err == nil || !sleep(ctx, max(10*time.Millisecond, time.Since(begun)/50)) {
			return err
		}
	}
}
