// Command rows measures what ordinary work costs on etcd and on stele, and prints stele's shares.
//
//	options ── table, row                   the rows, and which of them run
//	    work_* ──┬─ data, prepare           what each row does, and the keys that it uses
//	             └─ checks                  how a wrong answer fails it
//	    measure ─┬─ cluster, tls            fresh members for each group of rows
//	             ├─ usage                   their CPU time, written bytes and memory
//	             └─ cold, perf              --cold and --perf
//	    figures, report                     medians, shares and their mean
//
// The targets take turns within each group, so a slow minute of the machine affects them all, and
// results appear group by group. Only one cluster runs at a time. Linux only.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"
)

func main() {
	o, err := readOptions(os.Args[1:])
	if errors.Is(err, flag.ErrHelp) {
		fmt.Print(help)
		return
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "%v\n--help lists the options.\n", err)
		os.Exit(2)
	}
	if o.isList {
		printNames(os.Stdout, o.groups)
		return
	}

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

// runAll measures all groups. A failed group does not stop the others.
func runAll(ctx context.Context, o options) error {
	if err := makeFolders(o); err != nil {
		return err
	}
	report := newReport(os.Stdout, o.targets)
	report.printLegend(o)

	var failures []error
	for _, g := range o.groups {
		results, err := compareGroup(ctx, o, g)
		if ctx.Err() != nil {
			failures = append(failures, context.Cause(ctx))
			break
		}
		report.add(results)
		if err != nil {
			fmt.Printf("FAILED: %v\n", err)
			failures = append(failures, err)
		}
		// Saved after each group, so that an interrupted run keeps its results.
		if err := report.save(o.out); err != nil {
			return err
		}
	}

	report.printSummary()
	fmt.Printf("\nThe absolute figures and the servers' logs are in %s\n", o.out)
	return errors.Join(failures...)
}

func makeFolders(o options) error {
	for _, folder := range []string{o.out, o.data, o.perf} {
		if folder == "" {
			continue
		}
		if err := os.MkdirAll(folder, 0o755); err != nil {
			return err
		}
	}
	return nil
}

// compareGroup lets the targets take turns. It stops at the first failure, so that the logs end
// with its cause. A row's result then has the runs up to that failure.
func compareGroup(ctx context.Context, o options, g group) ([]result, error) {
	results := emptyResults(g)
	for run := 1; run <= o.runs; run++ {
		for _, t := range o.targets {
			samples, err := runGroup(ctx, o, t, g)
			for i, s := range samples {
				results[i].runs[t.name] = append(results[i].runs[t.name], s)
			}
			if err != nil {
				return results, fmt.Errorf("%s, run %d: %w", t.name, run, err)
			}
		}
	}
	return results, nil
}
