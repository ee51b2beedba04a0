// Reads and checks the command line.

package main

import (
	"flag"
	"fmt"
	"os/exec"
	"regexp"
	"time"

	"stele.dev/benches/launcher"
)

const help = `Measures ordinary kinds of work on etcd and stele, and prints stele's share of etcd's costs.
The binaries are STELE_REFERENCE_ETCD and STELE_BINARY, or else etcd and stele in PATH.

Rows and servers:
  --only REGEX       only the rows whose name matches, such as '^delete/'
  --all              also the row with 2 GB of data, which a default run leaves out
  --list             print the names of the selected rows, and measure nothing
  --also NAME=PATH   one more binary, such as an older stele; may be repeated
  --members N        1 or 3 (default 1); the group three always has 3
  --runs N           the servers take turns N times, and the figures are medians (default 3)

Data:
  --scale N          multiplies the numbers of keys, versions, leases and watchers (default 1)
  --key-bytes N      the length of keys, from 40 to 1024 (default 40)
  --value-factor X   multiplies the sizes of values, up to 1 MiB; from 0.01 to 16 (default 1)
  --incompressible   random values; the default ones shrink by a third
  --txn-ops N        operations in each transaction that prepares data, up to 128 (default 20)
  --cold             evict the members' files from the page cache before each row

Measurement:
  --quiet TIME       how long the members must be quiet after writes (default 1.2s); a row's costs
                     then include all background work that begins within this time
  --perf DIR         record each row with perf, as DIR/GROUP-ROW-SERVER.data; use --runs 1
  --port N           the first of 8 ports on 127.0.0.1 (default 12740)
  --data DIR         for the servers' temporary data, on a real disk (default: TMPDIR)
  --out DIR          for the figures and the logs (default rows-results)
`

// These limits keep the rows' requests within etcd's default limits of 128 operations and 1.5 MiB.
const (
	maxKeyBytes    = 1024
	maxValueFactor = 16
	maxTxnOps      = 128
)

// At this scale, the largest rows have 8 GB of values.
const maxScale = 100

type options struct {
	launcher.Options
	shape
	// The selected rows.
	groups []group
	// etcd, stele, and then those of --also.
	targets        []launcher.Target
	members        int
	quiet          time.Duration
	isCold, isList bool
	perf           string
}

func readOptions(arguments []string) (options, error) {
	o := options{Options: launcher.Options{Runs: 3, Port: 12740, Out: "rows-results"}}
	var others launcher.Repeated
	set := flag.NewFlagSet("rows", flag.ContinueOnError)
	only := set.String("only", "", "")
	wantsAll := set.Bool("all", false, "")
	set.BoolVar(&o.isList, "list", false, "")
	set.Var(&others, "also", "")
	set.IntVar(&o.members, "members", 1, "")
	set.IntVar(&o.scale, "scale", defaultShape.scale, "")
	set.IntVar(&o.keyBytes, "key-bytes", defaultShape.keyBytes, "")
	set.Float64Var(&o.valueFactor, "value-factor", defaultShape.valueFactor, "")
	set.BoolVar(&o.isIncompressible, "incompressible", false, "")
	set.IntVar(&o.txnOps, "txn-ops", defaultShape.txnOps, "")
	set.BoolVar(&o.isCold, "cold", false, "")
	set.DurationVar(&o.quiet, "quiet", 1200*time.Millisecond, "")
	set.StringVar(&o.perf, "perf", "", "")
	if err := o.Parse(set, arguments); err != nil {
		return o, err
	}
	if err := o.checkValues(); err != nil {
		return o, err
	}

	pattern, err := regexp.Compile(*only)
	if err != nil {
		return o, fmt.Errorf("--only %q: %w", *only, err)
	}
	o.groups = selectRows(table(o.shape), pattern, *wantsAll)
	if len(o.groups) == 0 {
		return o, fmt.Errorf("--only %q matches no row; --all adds a row, and --list prints the names", *only)
	}
	if o.isList {
		return o, nil
	}
	o.targets, err = launcher.FindTargets("etcd", "stele")
	if err != nil {
		return o, err
	}
	o.targets, err = launcher.AddTargets(o.targets, others)
	return o, err
}

func (o options) checkValues() error {
	// Also false for NaN.
	isFactorValid := o.valueFactor >= 0.01 && o.valueFactor <= maxValueFactor
	switch {
	case o.members != 1 && o.members != 3:
		return fmt.Errorf("--members %d: choose 1 or 3", o.members)
	case o.scale < 1 || o.scale > maxScale:
		return fmt.Errorf("--scale %d: choose from 1 to %d", o.scale, maxScale)
	case o.keyBytes < minKeyBytes || o.keyBytes > maxKeyBytes:
		return fmt.Errorf("--key-bytes %d: choose from %d to %d", o.keyBytes, minKeyBytes, maxKeyBytes)
	case !isFactorValid:
		return fmt.Errorf("--value-factor %v: choose from 0.01 to %d", o.valueFactor, maxValueFactor)
	case o.txnOps < 1 || o.txnOps > maxTxnOps:
		return fmt.Errorf("--txn-ops %d: choose from 1 to %d", o.txnOps, maxTxnOps)
	case o.quiet < quietAfterReads:
		return fmt.Errorf("--quiet %v: choose at least %v", o.quiet, quietAfterReads)
	}
	if o.perf != "" {
		if _, err := exec.LookPath("perf"); err != nil {
			return fmt.Errorf("--perf needs the program perf: %w", err)
		}
	}
	return nil
}
