// Command consistent-reads times gets and lists through the watch cache of Kubernetes 1.38, on three
// members of etcd and of stele, while another resource is written.
//
//	options ── run ─┬─ cluster      the three members
//	                ├─ apiserver    Kubernetes' own storage layer and cache
//	                ├─ writes       the other resource
//	                └─ reads        the measured client, and the check for stale reads
//	           report
//
// It is a module of its own, so that CI does not compile Kubernetes.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"k8s.io/klog/v2"
)

func main() {
	o, err := readOptions(os.Args[1:])
	if errors.Is(err, flag.ErrHelp) {
		fmt.Print(usage)
		return
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "%v\n--help lists the options.\n", err)
		os.Exit(2)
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
		fmt.Fprintf(os.Stderr, "\nFAILED: %v\nThe logs are in %s\n", err, o.out)
		os.Exit(1)
	}
}

// runAll lets the targets take turns, and stops at the first failure.
func runAll(ctx context.Context, o options) error {
	if err := errors.Join(os.MkdirAll(o.out, 0o755), os.MkdirAll(o.data, 0o755)); err != nil {
		return err
	}
	// After a failure, an earlier summary must not be taken for this run's.
	summary := filepath.Join(o.out, "summary.txt")
	if err := os.RemoveAll(summary); err != nil {
		return err
	}
	log, err := os.Create(filepath.Join(o.out, "apiserver.log"))
	if err != nil {
		return err
	}
	defer log.Close()
	klog.LogToStderr(false)
	klog.SetOutput(log)
	defer klog.Flush()

	all := results{}
	for number := 1; number <= o.runs; number++ {
		for _, t := range o.targets {
			fmt.Printf("== %s, run %d of %d\n", t.name, number, o.runs)
			if err := run(ctx, o, t, number, all); err != nil {
				return fmt.Errorf("%s, run %d: %w", t.name, number, err)
			}
		}
	}
	text := all.summary(o)
	fmt.Print("\n", text)
	return os.WriteFile(summary, []byte(text), 0o644)
}
