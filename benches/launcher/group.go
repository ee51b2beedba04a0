// The processes of one run, their logs, and what they have used.

package launcher

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"stele.dev/benches/proc"
)

const stopTimeout = 2 * time.Minute

// environment leaves out the variables of etcd and etcdctl, which would change the servers.
func environment() []string {
	return slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "ETCD") })
}

// Group has the processes of one run.
type Group struct {
	// A process's log file is this path with the process's name added.
	LogStem string
	// This program writes the logs, so they do not count as bytes that the processes have written.
	CopiesLogs bool
	// Ends the run. The group calls it if a process exits by itself.
	Abort context.CancelCauseFunc
	// In the order of their starts.
	Running []*Process
	// The total of the processes that Stop has ended. A benchmark may add its commands.
	Ended proc.Usage
	// The names that have a log of this run.
	launched []string
}

// Process is a running server.
type Process struct {
	*os.Process
	// Set before exited is closed.
	state      *os.ProcessState
	isStopping atomic.Bool
	exited     chan struct{}
}

// Starter starts the command in a special way. The channel is closed when the process has exited.
type Starter func(command *exec.Cmd, exited <-chan struct{}) error

// LogFile returns the path of a process's log. It has all launches of this run, and no earlier run.
func (g *Group) LogFile(name string) string {
	return g.LogStem + "-" + name + ".log"
}

// Launch starts the command, and adds its process to the group.
func (g *Group) Launch(name string, command *exec.Cmd) error {
	return g.LaunchWith(name, command, func(command *exec.Cmd, _ <-chan struct{}) error { return command.Start() })
}

// LaunchWith is like Launch, but leaves the start itself to the caller.
func (g *Group) LaunchWith(name string, command *exec.Cmd, start Starter) error {
	mode := os.O_CREATE | os.O_WRONLY | os.O_APPEND
	if !slices.Contains(g.launched, name) {
		g.launched = append(g.launched, name)
		mode |= os.O_TRUNC
	}
	log, err := os.OpenFile(g.LogFile(name), mode, 0o644)
	if err != nil {
		return err
	}
	var output io.Writer = log
	if g.CopiesLogs {
		// The process gets a pipe for any writer that is not a file.
		output = struct{ io.Writer }{log}
	}

	command.Env = environment()
	command.Stdout = output
	command.Stderr = output
	// In its own process group, the server does not get the terminal's Ctrl-C.
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	exited := make(chan struct{})
	if err := start(command, exited); err != nil {
		return errors.Join(err, log.Close())
	}

	p := &Process{Process: command.Process, exited: exited}
	g.Running = append(g.Running, p)
	go func() {
		defer log.Close()
		if err := command.Wait(); !p.isStopping.Load() {
			g.Abort(fmt.Errorf("%s has exited (%v); see %s", name, err, log.Name()))
		}
		p.state = command.ProcessState
		close(p.exited)
	}()
	return nil
}

// Stop ends the processes from this one on.
func (g *Group) Stop(first int, signal syscall.Signal) error {
	var failure error
	for _, p := range g.Running[first:] {
		p.isStopping.Store(true)
		if err := p.Signal(signal); err != nil && !errors.Is(err, os.ErrProcessDone) {
			failure = err
		}
	}

	for _, p := range g.Running[first:] {
		select {
		case <-p.exited:
			g.Ended.AddEnded(p.state)
		case <-time.After(stopTimeout):
			failure = errors.Join(fmt.Errorf("process %d ignores the signal %q", p.Pid, signal), p.Kill())
		}
	}
	g.Running = g.Running[:first]
	return failure
}

// Pids returns the ids of the running processes.
func (g *Group) Pids() []int {
	var pids []int
	for _, p := range g.Running {
		pids = append(pids, p.Pid)
	}
	return pids
}

// Usage returns the totals since the first launch, across restarts.
func (g *Group) Usage() (proc.Usage, error) {
	return g.Ended.WithRunning(g.Pids()...)
}
