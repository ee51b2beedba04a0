// Command counts runs stele under callgrind, and prints what one unbatched call executes.
//
//	main        the options and the table
//	calls       the members, the calls, and the subtraction of background work
//	callgrind   its commands and its profiles
//
// Counts vary far less than CPU time, so they show small gains. They cover user code, summed over all
// threads and members, and leave out the kernel.
package main

import (
	"context"
	"flag"
	"fmt"

	"stele.dev/benches/launcher"
	"stele.dev/benches/report"
)

const help = `Counts the instructions, cache misses, allocations and copies of one get, and of one swap with its
watch event. The binary is STELE_BINARY, or else stele in PATH. It must have its symbols.

  --also NAME=PATH   one more build of stele; may be repeated
  --members N        only 1 or 3 members (default: both)
  --calls N          the calls of each kind that are counted (default 200)
  --value-bytes N    the size of the values, up to 1 MiB (default 256)
  --runs N           the builds take turns N times, and the figures are medians (default 1)
  --port N           the first of 6 ports on 127.0.0.1 (default 12760)
  --data DIR         for the servers' temporary data (default: TMPDIR)
  --out DIR          for the table, the profiles and the logs (default counts-results)
`

const legend = `Each figure is for one call, in all threads of all members, less their idle work.
The caches are simulated: 32 KiB each for code and data, and a shared second level of 512 KiB.
callgrind does not count copied bytes. The stores of memcpy and memmove stand for them: one moves 1 to 32 bytes.
`

type options struct {
	launcher.Options
	// stele, and then those of --also.
	targets           []launcher.Target
	sizes             []int
	calls, valueBytes int
}

func main() {
	launcher.Main(help, readOptions, runAll)
}

func readOptions(arguments []string) (options, error) {
	o := options{Options: launcher.Options{Runs: 1, Port: 12760, Out: "counts-results"}, sizes: []int{1, 3}}
	var others launcher.Repeated
	set := flag.NewFlagSet("counts", flag.ContinueOnError)
	set.Var(&others, "also", "")
	members := set.Int("members", 0, "")
	set.IntVar(&o.calls, "calls", 200, "")
	set.IntVar(&o.valueBytes, "value-bytes", 256, "")
	if err := o.Parse(set, arguments); err != nil {
		return o, err
	}

	switch {
	case *members != 0 && *members != 1 && *members != 3:
		return o, fmt.Errorf("--members %d: choose 1 or 3", *members)
	case o.calls < 1:
		return o, fmt.Errorf("--calls %d: choose at least 1", o.calls)
	case o.valueBytes < 1 || o.valueBytes > 1<<20:
		return o, fmt.Errorf("--value-bytes %d: choose from 1 to %d", o.valueBytes, 1<<20)
	}
	if *members != 0 {
		o.sizes = []int{*members}
	}

	stele, err := launcher.FindTargets("stele")
	if err != nil {
		return o, err
	}
	o.targets, err = launcher.AddTargets(stele, others)
	return o, err
}

// runAll stops at the first failure.
func runAll(ctx context.Context, o options) error {
	if err := o.MakeFolders(); err != nil {
		return err
	}
	text := legend
	for _, size := range o.sizes {
		tables, err := compare(ctx, o, size)
		if err != nil {
			return err
		}
		text += tables
	}
	fmt.Printf("\n%s\nThe profiles and the servers' logs are in %s\n", text, o.Out)
	return o.Save("counts.txt", text)
}

// compare lets the builds take turns, and returns a table for each kind of call.
func compare(ctx context.Context, o options, size int) (string, error) {
	setup := map[int]string{1: "one member", 3: "three members"}[size]
	figures := make([]report.Figures, len(kinds))
	for number := 1; number <= o.Runs; number++ {
		for _, t := range o.targets {
			fmt.Printf("== %s, %s, run %d of %d\n", t.Name, setup, number, o.Runs)
			name := fmt.Sprint(t.Name, "-of", size)
			err := o.WithCluster(ctx, t, size, name, func(ctx context.Context, c *launcher.Cluster) error {
				return countKinds(ctx, o, c, figures)
			})
			if err != nil {
				return "", fmt.Errorf("%s, %s: %w", t.Name, setup, err)
			}
		}
	}

	columns := []string{"stele"}
	var comparisons []report.Comparison
	for _, other := range o.targets[1:] {
		columns = append(columns, other.Name)
		comparisons = append(comparisons, report.Comparison{Own: "stele", Base: other.Name})
	}
	var text string
	for i, k := range kinds {
		text += "\n" + report.Align(figures[i].Table(k.title+", "+setup, columns, comparisons))
	}
	return text, nil
}
