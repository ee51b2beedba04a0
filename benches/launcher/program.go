// Package launcher starts, connects to and stops the servers of a benchmark. They end with the program.
//
//	program     the options, signals and exit status that all benchmarks share
//	cluster     the members of one run, and their clients
//	group       their processes and logs
//	tls, files  their certificates and their data
package launcher

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"
)

// Main reads the options, and runs the benchmark until it ends or a signal arrives.
func Main[O any](help string, read func(arguments []string) (O, error), run func(context.Context, O) error) {
	o, err := read(os.Args[1:])
	if errors.Is(err, flag.ErrHelp) {
		fmt.Print(help)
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
	err = run(ctx, o)
	stop()
	if err != nil {
		fmt.Fprintf(os.Stderr, "\nFAILED\n%v\n", err)
		os.Exit(1)
	}
}

// Options are the options that every benchmark has.
type Options struct {
	Runs int
	// The first of 8 ports: two for each of three members, and two for a member that joins.
	Port int
	// The folders for the servers' temporary data, and for the results and logs.
	Data, Out string
}

// Parse adds these options to the set, with their current values as defaults, and reads all options.
func (o *Options) Parse(set *flag.FlagSet, arguments []string) error {
	set.SetOutput(io.Discard)
	set.IntVar(&o.Runs, "runs", o.Runs, "")
	set.IntVar(&o.Port, "port", o.Port, "")
	set.StringVar(&o.Data, "data", os.TempDir(), "")
	set.StringVar(&o.Out, "out", o.Out, "")
	if err := set.Parse(arguments); err != nil {
		return err
	}

	switch {
	case set.NArg() > 0:
		return fmt.Errorf("%q is not an option; options begin with --", set.Arg(0))
	case o.Runs < 1:
		return fmt.Errorf("--runs %d: choose at least 1", o.Runs)
	case o.Port < 1 || o.Port > 65528:
		return fmt.Errorf("--port %d: choose a port from 1 to 65528", o.Port)
	case o.Data == "" || o.Out == "":
		return errors.New("--data and --out need the name of a folder")
	}
	return nil
}

func (o Options) MakeFolders() error {
	return errors.Join(os.MkdirAll(o.Out, 0o755), os.MkdirAll(o.Data, 0o755))
}

// Save writes a file of results.
func (o Options) Save(name, text string) error {
	return os.WriteFile(filepath.Join(o.Out, name), []byte(text), 0o644)
}

// Repeated is the value of an option that may be given several times.
type Repeated []string

func (r *Repeated) String() string { return strings.Join(*r, " ") }

func (r *Repeated) Set(text string) error {
	*r = append(*r, text)
	return nil
}

// A Target is a server that is measured.
type Target struct{ Name, Binary string }

// BinaryVariables names the variable with each known target's binary.
var BinaryVariables = map[string]string{
	"etcd":   "STELE_REFERENCE_ETCD",
	"former": "STELE_FORMER_BINARY",
	"stele":  "STELE_BINARY",
	"turns":  "STELE_BINARY",
}

// FindTargets looks for each name in PATH if its variable is not set.
func FindTargets(names ...string) ([]Target, error) {
	var targets []Target
	for _, name := range names {
		variable, isKnown := BinaryVariables[name]
		if !isKnown {
			return nil, fmt.Errorf("--target %q: choose from etcd, former, stele and turns", name)
		}
		binary, err := exec.LookPath(cmp.Or(os.Getenv(variable), name))
		if err != nil {
			return nil, fmt.Errorf("set %s to the binary of %s: %w", variable, name, err)
		}
		targets = append(targets, Target{name, binary})
	}
	return targets, nil
}

// A target's name becomes part of file names.
var targetName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]*$`)

// AddTargets adds the values of --also, each of which is NAME=PATH.
func AddTargets(targets []Target, others []string) ([]Target, error) {
	for _, text := range others {
		name, path, hasPath := strings.Cut(text, "=")
		if !hasPath || !targetName.MatchString(name) {
			return nil, fmt.Errorf("--also %q: write NAME=PATH, with a name of letters, digits, dots and dashes", text)
		}
		for _, earlier := range targets {
			if earlier.Name == name {
				return nil, fmt.Errorf("--also %q: the name %s is taken; choose another", text, name)
			}
		}
		binary, err := exec.LookPath(path)
		if err != nil {
			return nil, fmt.Errorf("--also %q: %w", text, err)
		}
		targets = append(targets, Target{name, binary})
	}
	return targets, nil
}

// Tool returns a command of etcdctl or etcdutl, which are beside etcd. stele has their commands itself.
func (t Target) Tool(ctx context.Context, tool string, arguments ...string) *exec.Cmd {
	program := t.Binary
	if strings.HasPrefix(filepath.Base(t.Binary), "etcd") {
		program = filepath.Join(filepath.Dir(t.Binary), tool)
	}
	command := exec.CommandContext(ctx, program, arguments...)
	command.Env = environment()
	return command
}

// Sleep returns false if the context ends first.
func Sleep(ctx context.Context, length time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(length):
		return true
	}
}

// Retry repeats the attempt until it succeeds, the patience is over, or the context ends.
func Retry(ctx context.Context, patience time.Duration, attempt func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for begun := time.Now(); ; {
		err := attempt(ctx)
		// Rows measure starts of some 50 ms. The pauses grow, and add at most 2 % to a long time.
		if err == nil || !Sleep(ctx, max(2*time.Millisecond, time.Since(begun)/50)) {
			return err
		}
	}
}
