// Command rows measures what ordinary work costs on etcd and on stele, and prints stele's shares.
//
//	options ── table, row                   the rows, and which of them run
//	    work_* ──┬─ data, prepare           what each row does, and the keys that it uses
//	             └─ checks                  how a wrong answer fails it
//	    measure ─┬─ cluster                 fresh members for each group of rows
//	             ├─ quiet                   the end of their background work
//	             └─ cold, perf              --cold and --perf
//	    figures, report                     medians, shares and their mean
//
// The targets take turns within each group, so a slow minute of the machine affects them all, and
// results appear group by group. Only one cluster runs at a time. Linux only.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"stele.dev/benches/launcher"
)

func main() {
	launcher.Main(help, readOptions, runAll)
}

// runAll measures all groups. A failed group does not stop the others.
func runAll(ctx context.Context, o options) error {
	if o.isList {
		printNames(os.Stdout, o.groups)
		return nil
	}
	if err := o.MakeFolders(); err != nil {
		return err
	}
	if o.perf != "" {
		if err := os.MkdirAll(o.perf, 0o755); err != nil {
			return err
		}
	}
	printer := newPrinter(os.Stdout, o.targets)
	printer.printLegend(o)

	var failures []error
	for _, g := range o.groups {
		results, err := compareGroup(ctx, o, g)
		if ctx.Err() != nil {
			failures = append(failures, context.Cause(ctx))
			break
		}
		printer.add(results)
		if err != nil {
			fmt.Printf("FAILED: %v\n", err)
			failures = append(failures, err)
		}
		// Saved after each group, so that an interrupted run keeps its results.
		if err := printer.save(o.Options); err != nil {
			return err
		}
	}

	printer.printSummary()
	fmt.Printf("\nThe absolute figures and the servers' logs are in %s\n", o.Out)
	return errors.Join(failures...)
}

// compareGroup lets the targets take turns. It stops at the first failure, so that the logs end
// with its cause. A row's result then has the runs up to that failure.
func compareGroup(ctx context.Context, o options, g group) ([]result, error) {
	results := emptyResults(g)
	for run := 1; run <= o.Runs; run++ {
		for _, t := range o.targets {
			samples, err := runGroup(ctx, o, t, g)
			for i, s := range samples {
				results[i].runs[t.Name] = append(results[i].runs[t.Name], s)
			}
			if err != nil {
				return results, fmt.Errorf("%s, run %d: %w", t.Name, run, err)
			}
		}
	}
	return results, nil
}
