// Command kubernetes puts the load of a Kubernetes cluster on etcd and on stele, and compares them.
//
//	options ── run ─┬─ cluster, dataset     start the servers and load them
//	                ├─ schedule, calls      the mix, with watchers, cache and neighbour
//	                ├─ sequential           or one client that waits for each response
//	                ├─ upkeep               or an operator's work beside the mix
//	                ├─ windows              what happened in each window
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
	"fmt"
	"os"
	"runtime/debug"

	"stele.dev/benches/launcher"
)

func main() {
	// The client shares the cores with the server, so it spends memory to save CPU time.
	debug.SetGCPercent(800)
	launcher.Main(help, readOptions, runAll)
}

// runAll lets the targets take turns. A failed run does not stop the others.
func runAll(ctx context.Context, o options) error {
	if err := o.MakeFolders(); err != nil {
		return err
	}
	if o.conditions != nil {
		return runConditions(ctx, o)
	}
	var results []*result
	var failures []error
	for number := 1; number <= o.Runs; number++ {
		for _, p := range o.profiles {
			for _, t := range o.targetsOf(p) {
				if ctx.Err() != nil {
					break
				}
				r := &result{Target: t.Name, Profile: p.name, Members: o.members, HasTLS: o.hasTLS, Kubernetes: o.kubernetes, Run: number}
				fmt.Printf("\n== %s, %s, %s, run %d of %d\n", t.Name, o.title(p), o.setup(), number, o.Runs)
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
	fmt.Printf("\n%s\nThe results and the servers' logs are in %s\n", summary(results), o.Out)
	return errors.Join(append(failures, ctx.Err())...)
}

func save(o options, results []*result) error {
	text, err := json.MarshalIndent(map[string]any{"arguments": os.Args[1:], "runs": results}, "", " ")
	if err != nil {
		return err
	}
	// Only runs with windows have a course over time to draw.
	if !o.isSequential && !o.hasUpkeep {
		err = o.Save("kubernetes.svg", chart(results, o.caption()))
	}
	return errors.Join(err, o.Save("kubernetes.json", string(text)), o.Save("kubernetes.txt", summary(results)))
}
