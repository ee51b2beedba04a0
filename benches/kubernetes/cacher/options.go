// Reads and checks the command line.

package main

import (
	"cmp"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

const usage = `Times one client's gets and lists through the watch cache of Kubernetes 1.38.
The binaries are STELE_REFERENCE_ETCD and STELE_BINARY, or else etcd and stele in PATH.

  --writes LIST       writes a second to another resource (default 50,200,1000)
  --runs N            etcd and stele take turns N times, and the summary has medians (default 3)
  --duration TIME     of each row in each run (default 1.25s)
  --stele-flag FLAG   one more flag for stele; may be repeated
  --port N            the first of 6 ports on 127.0.0.1 (default 12720)
  --data DIR          for the servers' temporary data, on a real disk (default: TMPDIR)
  --out DIR           for the summary and the logs (default consistent-reads-results)
`

// A higher rate would measure the client.
const maxWriteRate = 10_000

type options struct {
	targets    []target
	writeRates []int
	runs, port int
	duration   time.Duration
	data, out  string
}

type target struct {
	name, binary string
	flags        []string
}

func readOptions(arguments []string) (options, error) {
	var o options
	var steleFlags []string
	set := flag.NewFlagSet("consistent-reads", flag.ContinueOnError)
	set.SetOutput(io.Discard)
	rates := set.String("writes", "50,200,1000", "")
	set.IntVar(&o.runs, "runs", 3, "")
	set.IntVar(&o.port, "port", 12720, "")
	set.DurationVar(&o.duration, "duration", 1250*time.Millisecond, "")
	set.StringVar(&o.data, "data", os.TempDir(), "")
	set.StringVar(&o.out, "out", "consistent-reads-results", "")
	set.Func("stele-flag", "", func(text string) error {
		steleFlags = append(steleFlags, text)
		return nil
	})
	if err := set.Parse(arguments); err != nil {
		return o, err
	}
	switch {
	case set.NArg() > 0:
		return o, fmt.Errorf("%q is not an option; options begin with --", set.Arg(0))
	case o.runs < 1:
		return o, fmt.Errorf("--runs %d: choose at least 1", o.runs)
	case o.port < 1 || o.port > 65530:
		return o, fmt.Errorf("--port %d: choose a port from 1 to 65530", o.port)
	case o.duration < 250*time.Millisecond:
		return o, fmt.Errorf("--duration %v: choose at least 250ms", o.duration)
	}
	for text := range strings.SplitSeq(*rates, ",") {
		rate, err := strconv.Atoi(text)
		if err != nil || rate < 0 || rate > maxWriteRate {
			return o, fmt.Errorf("--writes %q: choose rates from 0 to %d", text, maxWriteRate)
		}
		o.writeRates = append(o.writeRates, rate)
	}

	etcd, err := findTarget("etcd", "STELE_REFERENCE_ETCD", nil)
	if err != nil {
		return o, err
	}
	stele, err := findTarget("stele", "STELE_BINARY", steleFlags)
	if err != nil {
		return o, err
	}
	o.targets = []target{etcd, stele}
	return o, nil
}

func findTarget(name, variable string, flags []string) (target, error) {
	binary, err := exec.LookPath(cmp.Or(os.Getenv(variable), name))
	if err != nil {
		return target{}, fmt.Errorf("set %s to the binary of %s: %w", variable, name, err)
	}
	return target{name, binary, flags}, nil
}
