// Reads and checks the command line.

package main

import (
	"flag"
	"fmt"
	"strconv"
	"strings"
	"time"

	"stele.dev/benches/launcher"
)

const help = `Times one client's gets and lists through the watch cache of Kubernetes 1.38.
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
	launcher.Options
	targets    []launcher.Target
	steleFlags launcher.Repeated
	writeRates []int
	duration   time.Duration
}

func readOptions(arguments []string) (options, error) {
	o := options{Options: launcher.Options{Runs: 3, Port: 12720, Out: "consistent-reads-results"}}
	set := flag.NewFlagSet("consistent-reads", flag.ContinueOnError)
	rates := set.String("writes", "50,200,1000", "")
	set.DurationVar(&o.duration, "duration", 1250*time.Millisecond, "")
	set.Var(&o.steleFlags, "stele-flag", "")
	if err := o.Parse(set, arguments); err != nil {
		return o, err
	}
	if o.duration < 250*time.Millisecond {
		return o, fmt.Errorf("--duration %v: choose at least 250ms", o.duration)
	}
	for text := range strings.SplitSeq(*rates, ",") {
		rate, err := strconv.Atoi(text)
		if err != nil || rate < 0 || rate > maxWriteRate {
			return o, fmt.Errorf("--writes %q: choose rates from 0 to %d", text, maxWriteRate)
		}
		o.writeRates = append(o.writeRates, rate)
	}

	var err error
	o.targets, err = launcher.FindTargets("etcd", "stele")
	return o, err
}
