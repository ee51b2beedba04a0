// Package launcher starts and stops the servers of a benchmark. They end with the program.
//
// It is a module of its own, because its users have different dependencies.
package launcher

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

const stopTimeout = 2 * time.Minute

// Member has the settings that differ between the members of a cluster.
type Member struct {
	Name      string
	DataDir   string
	ClientURL url.URL
	// The other members dial PeerURL. A simulated link may forward that to ListenPeerURL.
	PeerURL       url.URL
	ListenPeerURL url.URL
}

// Command returns the command that runs the member. Its cluster consists of all members.
func (m Member) Command(binary string, all []Member, flags ...string) (*exec.Cmd, error) {
	// Otherwise the load could reach a server that this program did not start.
	for _, address := range []string{m.ClientURL.Host, m.ListenPeerURL.Host} {
		listener, err := net.Listen("tcp", address)
		if err != nil {
			return nil, fmt.Errorf("%w; choose other ports with --port", err)
		}
		if err := listener.Close(); err != nil {
			return nil, err
		}
	}

	var peers []string
	for _, peer := range all {
		peers = append(peers, peer.Name+"="+peer.PeerURL.String())
	}
	own := []string{
		"--name=" + m.Name,
		"--data-dir=" + m.DataDir,
		"--listen-client-urls=" + m.ClientURL.String(),
		"--advertise-client-urls=" + m.ClientURL.String(),
		"--listen-peer-urls=" + m.ListenPeerURL.String(),
		"--initial-advertise-peer-urls=" + m.PeerURL.String(),
		"--initial-cluster=" + strings.Join(peers, ","),
	}
	return exec.Command(binary, slices.Concat(own, flags)...), nil
}

// Environment leaves out the variables of etcd and etcdctl, which would change the servers.
func Environment() []string {
	return slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "ETCD") })
}

// Group has the processes of one run.
type Group struct {
	// A process's log file is this path with the process's name added.
	LogStem string
	// This program writes the logs, so they do not count as bytes that the processes have written.
	CopiesLogs bool
	// Called if a process exits by itself.
	OnExit func(error)
	// In the order of their starts.
	Running []*Process
}

// Process is a running server.
type Process struct {
	*os.Process
	// Has the process's use of resources, once Stop has succeeded.
	State      *os.ProcessState
	isStopping atomic.Bool
	exited     chan struct{}
}

// Starter starts the command in a special way. The channel is closed when the process has exited.
type Starter func(command *exec.Cmd, exited <-chan struct{}) error

// LogFile returns the path of a process's log. Each launch appends to it.
func (g *Group) LogFile(name string) string {
	return g.LogStem + "-" + name + ".log"
}

// Launch starts the command, and adds its process to the group.
func (g *Group) Launch(name string, command *exec.Cmd) error {
	return g.LaunchWith(name, command, func(command *exec.Cmd, _ <-chan struct{}) error { return command.Start() })
}

// LaunchWith is like Launch, but leaves the start itself to the caller.
func (g *Group) LaunchWith(name string, command *exec.Cmd, start Starter) error {
	log, err := os.OpenFile(g.LogFile(name), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	var output io.Writer = log
	if g.CopiesLogs {
		// The process gets a pipe for any writer that is not a file.
		output = struct{ io.Writer }{log}
	}

	command.Env = Environment()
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
			g.OnExit(fmt.Errorf("%s has exited (%v); see %s", name, err, log.Name()))
		}
		p.State = command.ProcessState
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
		case <-time.After(stopTimeout):
			failure = errors.Join(fmt.Errorf("process %d ignores the signal %q", p.Pid, signal), p.Kill())
		}
	}
	g.Running = g.Running[:first]
	return failure
}
