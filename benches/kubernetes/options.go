// Reads and checks the command line.

package main

import (
	"cmp"
	"flag"
	"fmt"
	"slices"
	"strings"
	"time"

	"stele.dev/benches/launcher"
)

const help = `Puts the load of a Kubernetes cluster on etcd and on stele.
Without options: 1,500 nodes, on three members with client and peer TLS.

  --target LIST          etcd, former, stele, turns (default: etcd,stele up to 1500, else stele)
                         Their binaries: STELE_REFERENCE_ETCD, STELE_FORMER_BINARY, STELE_BINARY.
                         etcd and stele are also looked for in PATH.
                         The target turns is stele with --stele-take-turns=/registry/resourcequotas/.
  --profile LIST         500, 1500, 5000, million, large (default 1500)
  --kubernetes RELEASE   1.38: gets wait for the watch cache, and watches have no prev_kv (default)
                         1.37: gets fetch their values, and watches have prev_kv
  --members 1|3          the size of the cluster (default 3)
  --no-tls               clients and peers connect without TLS
  --incompressible       values are random bytes, as with encryption in the API server
  --sequential           instead of the mix, one client of a follower makes linearizable gets, and
                         then puts of 256 bytes, each for --duration (default 5s)
  --runs N               the targets take turns N times, and the summary has medians (default 1)
  --duration TIME        of one run, without loading (default 2m)
  --window TIME          (default 30s)
  --compaction TIME      between compactions, 0 for none (default 30s up to 1500, else 1m)
  --list TIME            between lists of all pods, 0 for none (default 150s at 5000, else 0)
  --paged                lists use pages of 500 pods instead of RangeStream
  --event-ttl TIME       events expire after this time (default 5m)
  --cold                 evict the servers' files from the page cache every 3 s
  --threads              also report the threads' CPU time in per cent of a core
  --no-tracepoints       do not count system calls, because counting costs some CPU time
  --neighbour            a runaway client overwrites its own keys in the second half of each run
  --neighbour-rate RATE  the same, and stele limits it to RATE, such as 5MB
  --afterwards           then time a restart after kill -9, a snapshot and a join, and compact fully
  --upkeep               instead of windows, time a snapshot, check cluster, a replacement, a restart
                         and the daily comparison under the load. It needs three members of stele.
  --keep DIR             keep the loaded data there, and start each run from a copy of it
  --stele-flag FLAG      one more flag for the targets stele and turns; may be repeated
  --scale FACTOR         multiply the numbers of nodes and pods, and so all rates (default 1)
  --port N               the first of 8 ports on 127.0.0.1 (default 12700)
  --data DIR             for the servers' temporary data, on a real disk (default: TMPDIR)
  --out DIR              for the results and the servers' logs (default kubernetes-results)

make bench-conditions delays the packets and syncs of three members without TLS. Its defaults are
--profile 500, --kubernetes 1.37 and --duration 10s, with two compactions or more in that time.

  --conditions LIST      all, or some of these. Round trips and syncs take 2 ms unless stated.
      slow-follower      the load with healthy disks for --duration, but at most 1m, and then for
      slow-leader        --duration with syncs of 200 ms on that member
      stall              the load, while a follower's disk stalls for --duration
      zones-2, zones-20        500 gets and 500 puts a second, at a round trip of so many ms
      regions-30, regions-140  150 puts of 100 KB in flight
      join-30, join-140        a new member copies the profile's objects, with random values
      busy-host          without delays, beside four busy loops a core: lists and deletions of
                         9,000 keys, and then 3,000 swaps in flight
      half-cpu           the same calls, with half a CPU for each member. It needs root, or a
                         writable cpu cgroup in STELE_BENCH_CGROUP.

make bench-turns lets clients race for one key, in the same way. Its defaults are --conditions races,
--target etcd,stele,turns and --duration 5s for each round. It fails if the target turns misses a goal.

  --conditions LIST      races, or some of these
      quota-own          three kube-apiservers create ConfigMaps under one quota, with 1, 4 and 16
                         clients each. Each uses its own member. STELE_KUBE_APISERVER is the binary.
      quota-all          the same, but each uses all members, from its own source address
      plain-2, plain-40  a client of each member increments one key, at a round trip of so many ms
      plain-losers       the same alone, beside a client that always loses, and beside clients that
                         give up after one attempt. One more client writes other keys.
`

type options struct {
	launcher.Options
	targets                     map[string][]launcher.Target
	profiles                    []profile
	conditions                  []condition
	kubernetes                  string
	members                     int
	duration, window, eventTTL  time.Duration
	hasTLS, hasTracepoints      bool
	isSequential, hasUpkeep     bool
	isCold, hasThreads          bool
	hasNeighbour, hasAfterwards bool
	neighbourRate, keep         string
	steleFlags                  launcher.Repeated
}

func readOptions(arguments []string) (options, error) {
	o := options{targets: map[string][]launcher.Target{}}
	o.Options = launcher.Options{Runs: 1, Port: 12700, Out: "kubernetes-results"}
	set := flag.NewFlagSet("kubernetes", flag.ContinueOnError)
	targets, names := set.String("target", "", ""), set.String("profile", "1500", "")
	compaction, list := set.Duration("compaction", 0, ""), set.Duration("list", 0, "")
	scale := set.Float64("scale", 1, "")
	noTLS, noTracepoints := set.Bool("no-tls", false, ""), set.Bool("no-tracepoints", false, "")
	isPaged, isIncompressible := set.Bool("paged", false, ""), set.Bool("incompressible", false, "")
	set.BoolVar(&o.isSequential, "sequential", false, "")
	set.StringVar(&o.kubernetes, "kubernetes", currentKubernetes, "")
	set.IntVar(&o.members, "members", 3, "")
	set.DurationVar(&o.duration, "duration", 2*time.Minute, "")
	set.DurationVar(&o.window, "window", 30*time.Second, "")
	set.DurationVar(&o.eventTTL, "event-ttl", 5*time.Minute, "")
	set.BoolVar(&o.isCold, "cold", false, "")
	set.BoolVar(&o.hasThreads, "threads", false, "")
	set.BoolVar(&o.hasNeighbour, "neighbour", false, "")
	set.BoolVar(&o.hasAfterwards, "afterwards", false, "")
	set.BoolVar(&o.hasUpkeep, "upkeep", false, "")
	set.StringVar(&o.neighbourRate, "neighbour-rate", "", "")
	set.StringVar(&o.keep, "keep", "", "")
	set.Func("conditions", "", func(text string) (err error) {
		o.conditions, err = findConditions(text)
		return err
	})
	set.Var(&o.steleFlags, "stele-flag", "")
	if err := o.Parse(set, arguments); err != nil {
		return o, err
	}
	given := map[string]bool{}
	set.Visit(func(f *flag.Flag) { given[f.Name] = true })
	if o.conditions != nil {
		if err := o.adaptToConditions(set, given); err != nil {
			return o, err
		}
	}
	if o.hasUpkeep {
		if err := adaptToUpkeep(set, given); err != nil {
			return o, err
		}
	}
	o.hasNeighbour = o.hasNeighbour || o.neighbourRate != ""
	o.window = min(o.window, o.duration)
	o.hasTLS, o.hasTracepoints = !*noTLS, !*noTracepoints
	if o.isSequential {
		if err := o.adaptToSequential(given); err != nil {
			return o, err
		}
	}
	switch {
	case !(*scale >= 0.01 && *scale <= 10):
		return o, fmt.Errorf("--scale %v: choose a factor from 0.01 to 10", *scale)
	case *compaction < 0 || *list < 0:
		return o, fmt.Errorf("--compaction %v, --list %v: neither may be negative", *compaction, *list)
	}
	for name := range strings.SplitSeq(*names, ",") {
		at := slices.IndexFunc(profiles, func(p profile) bool { return p.name == name })
		if at < 0 {
			return o, fmt.Errorf("--profile %q: choose from 500, 1500, 5000, million and large", name)
		}
		p := profiles[at]
		p.nodes, p.pods = int(float64(p.nodes)**scale), int(float64(p.pods)**scale)
		if given["compaction"] {
			p.compaction = *compaction
		} else if o.conditions != nil {
			p.compaction = min(p.compaction, o.duration/2)
		}
		if given["list"] {
			p.list = *list
		}
		p.isPaged, p.isIncompressible = *isPaged, *isIncompressible
		if o.isSequential {
			p.name = "sequential"
		}
		p.targets = cmp.Or(*targets, p.targets)
		o.profiles = append(o.profiles, p)
	}
	if err := o.check(); err != nil {
		return o, err
	}
	return o, o.findTargets()
}

// adaptToSequential sets the defaults of --sequential, and refuses the options that it would ignore.
func (o *options) adaptToSequential(given map[string]bool) error {
	const ofTheMix = "profile kubernetes scale window compaction list paged incompressible event-ttl cold threads neighbour neighbour-rate afterwards keep"
	for name := range strings.FieldsSeq(ofTheMix) {
		if given[name] {
			return fmt.Errorf("--%s has no effect with --sequential: leave out one of them", name)
		}
	}
	if !given["duration"] {
		o.duration = 5 * time.Second
	}
	o.window = o.duration
	o.kubernetes = ""
	return nil
}

// adaptToConditions sets the defaults of --conditions, and refuses the options that it would ignore.
func (o *options) adaptToConditions(set *flag.FlagSet, given map[string]bool) error {
	for name := range strings.FieldsSeq("members sequential window cold threads neighbour neighbour-rate afterwards") {
		if given[name] {
			return fmt.Errorf("--%s has no effect with --conditions: leave it out", name)
		}
	}
	if names := set.Lookup("profile").Value.String(); strings.Contains(names, ",") {
		return fmt.Errorf("--profile %s: choose one profile with --conditions", names)
	}
	// With 1.38, one ended watch would fail all later reads, because the load does not watch again.
	for name, value := range map[string]string{"profile": "500", "kubernetes": olderKubernetes, "duration": "10s"} {
		if !given[name] {
			if err := set.Set(name, value); err != nil {
				return err
			}
		}
	}
	o.window = o.duration
	return set.Set("no-tls", "true")
}

// adaptToUpkeep selects the target stele, and refuses the options that do not suit --upkeep.
func adaptToUpkeep(set *flag.FlagSet, given map[string]bool) error {
	const refused = "target members conditions sequential duration window cold threads neighbour neighbour-rate afterwards keep incompressible"
	for name := range strings.FieldsSeq(refused) {
		if given[name] {
			return fmt.Errorf("--%s cannot be combined with --upkeep: leave it out", name)
		}
	}
	return set.Set("target", "stele")
}

func (o options) check() error {
	switch {
	case o.members != 1 && o.members != 3:
		return fmt.Errorf("--members %d: choose 1 or 3", o.members)
	case !o.isSequential && o.kubernetes != currentKubernetes && o.kubernetes != olderKubernetes:
		return fmt.Errorf("--kubernetes %q: choose 1.38 or 1.37", o.kubernetes)
	case o.window < time.Second || o.duration%o.window != 0:
		return fmt.Errorf("--duration %v must be a multiple of --window %v, and both at least 1s", o.duration, o.window)
	case o.eventTTL < 10*time.Second:
		return fmt.Errorf("--event-ttl %v: choose at least 10s", o.eventTTL)
	case o.hasNeighbour && o.windows() < 2:
		return fmt.Errorf("a neighbour needs two windows: make --duration %v longer or --window shorter", o.duration)
	}
	return nil
}

func (o options) findTargets() error {
	for _, p := range o.profiles {
		found, err := launcher.FindTargets(strings.Split(p.targets, ",")...)
		if err != nil {
			return err
		}
		o.targets[p.name] = found
	}
	return nil
}

func (o options) targetsOf(p profile) []launcher.Target { return o.targets[p.name] }

func (o options) windows() int { return int(o.duration / o.window) }

func (o options) title(p profile) string {
	if o.isSequential {
		return "one sequential client"
	}
	title := p.title() + ", Kubernetes " + o.kubernetes
	if p.isIncompressible {
		title += ", incompressible"
	}
	return title
}

func (o options) setup() string {
	members := map[int]string{1: "one member", 3: "three members"}[o.members]
	if o.hasTLS {
		return members + " with TLS"
	}
	return members + " without TLS"
}

// caption describes the conditions, for the chart.
func (o options) caption() string {
	var parts []string
	for _, p := range o.profiles {
		parts = append(parts, o.title(p))
	}
	parts = append(parts, o.setup())
	if o.isCold {
		parts = append(parts, "cold page cache")
	}
	if o.hasNeighbour {
		parts = append(parts, "a runaway writer in the second half")
	}
	parts = append(parts, fmt.Sprintf("windows of %.0f s", o.window.Seconds()))
	if o.Runs > 1 {
		parts = append(parts, fmt.Sprintf("medians of %d runs", o.Runs))
	}
	return strings.Join(parts, "; ")
}
