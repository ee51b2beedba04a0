// Command consistent-reads times gets and lists through the watch cache of Kubernetes 1.38, on three
// members of etcd and of stele, while another resource is written.
//
//	options ── run ─┬─ apiserver    Kubernetes' own storage layer and cache
//	                ├─ writes       the other resource
//	                └─ reads        the measured client, and the check for stale reads
//
// It is a module of its own, so that CI does not compile Kubernetes.
package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"k8s.io/klog/v2"
	"stele.dev/benches/launcher"
	"stele.dev/benches/report"
)

func main() {
	launcher.Main(help, readOptions, runAll)
}

// runAll lets the targets take turns, and stops at the first failure.
func runAll(ctx context.Context, o options) error {
	if err := o.MakeFolders(); err != nil {
		return err
	}
	// After a failure, an earlier summary must not be taken for this run's.
	summary := filepath.Join(o.Out, "summary.txt")
	if err := os.RemoveAll(summary); err != nil {
		return err
	}
	log, err := os.Create(filepath.Join(o.Out, "apiserver.log"))
	if err != nil {
		return err
	}
	defer log.Close()
	klog.LogToStderr(false)
	klog.SetOutput(log)
	defer klog.Flush()

	var all report.Figures
	for number := 1; number <= o.Runs; number++ {
		for _, t := range o.targets {
			fmt.Printf("== %s, run %d of %d\n", t.Name, number, o.Runs)
			if err := run(ctx, o, t, number, &all); err != nil {
				return fmt.Errorf("%s, run %d: %w; the logs are in %s", t.Name, number, err, o.Out)
			}
		}
	}
	table := all.Table("ms", []string{"etcd", "stele"}, []report.Comparison{{Own: "stele", Base: "etcd"}})
	text := "Medians of the runs. No read was stale.\n\n" + report.Align(table)
	fmt.Print("\n", text)
	return os.WriteFile(summary, []byte(text), 0o644)
}
