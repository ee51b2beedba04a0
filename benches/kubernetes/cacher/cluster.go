// Starts and stops three members. They listen on loopback, and end with this program.

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	members      = 3
	startTimeout = time.Minute
	pollInterval = 20 * time.Millisecond
)

type cluster struct {
	target target
	port   int
	// Has one data directory for each member.
	dir string
	// A member's log file is this path with the member's name added.
	logStem string
	// Ends the run, if a member exits by itself.
	abort   context.CancelCauseFunc
	running sync.WaitGroup
}

func memberName(member int) string { return fmt.Sprint("member-", member) }

func (c *cluster) clientAddress(member int) string { return fmt.Sprint("127.0.0.1:", c.port+2*member) }
func (c *cluster) peerAddress(member int) string   { return fmt.Sprint("127.0.0.1:", c.port+2*member+1) }

// start returns the members' client URLs, with the leader's first. The members are killed when the
// context ends.
func (c *cluster) start(ctx context.Context) ([]string, error) {
	var urls []string
	for member := range members {
		if err := c.spawn(ctx, member); err != nil {
			return nil, err
		}
		urls = append(urls, "http://"+c.clientAddress(member))
	}

	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	leader := -1
	for member, url := range urls {
		if err := awaitListener(ctx, c.clientAddress(member)); err != nil {
			return nil, err
		}
		isLeader, err := awaitServing(ctx, url)
		if err != nil {
			return nil, fmt.Errorf("%s does not serve: %w", memberName(member), err)
		}
		if isLeader {
			leader = member
		}
	}
	if leader < 0 {
		return nil, errors.New("the leader has changed during the start; run again")
	}
	return slices.Concat(urls[leader:], urls[:leader]), nil
}

func (c *cluster) spawn(ctx context.Context, member int) error {
	// Otherwise the load could reach a server that this program did not start.
	for _, address := range []string{c.clientAddress(member), c.peerAddress(member)} {
		listener, err := net.Listen("tcp", address)
		if err != nil {
			return fmt.Errorf("%w; choose other ports with --port", err)
		}
		if err := listener.Close(); err != nil {
			return err
		}
	}
	log, err := os.Create(c.logStem + "-" + memberName(member) + ".log")
	if err != nil {
		return err
	}
	defer log.Close()

	command := exec.CommandContext(ctx, c.target.binary, c.flags(member)...)
	// etcd's variables would change the servers.
	command.Env = slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "ETCD") })
	command.Stdout = log
	command.Stderr = log
	// In its own process group, the server does not get the terminal's Ctrl-C.
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := command.Start(); err != nil {
		return err
	}
	c.running.Go(func() {
		if err := command.Wait(); ctx.Err() == nil {
			c.abort(fmt.Errorf("%s has exited (%v); see %s", memberName(member), err, log.Name()))
		}
	})
	return nil
}

func (c *cluster) flags(member int) []string {
	var peers []string
	for other := range members {
		peers = append(peers, memberName(other)+"=http://"+c.peerAddress(other))
	}
	return append([]string{
		"--name=" + memberName(member),
		"--data-dir=" + filepath.Join(c.dir, memberName(member)),
		"--listen-client-urls=http://" + c.clientAddress(member),
		"--advertise-client-urls=http://" + c.clientAddress(member),
		"--listen-peer-urls=http://" + c.peerAddress(member),
		"--initial-advertise-peer-urls=http://" + c.peerAddress(member),
		"--initial-cluster=" + strings.Join(peers, ","),
	}, c.target.flags...)
}

// awaitListener saves the second that gRPC would wait after a refused connection.
func awaitListener(ctx context.Context, address string) error {
	for {
		connection, err := net.Dial("tcp", address)
		if err == nil {
			return connection.Close()
		}
		if !sleep(ctx, pollInterval) {
			return err
		}
	}
}

// awaitServing waits until the member answers a linearizable get.
func awaitServing(ctx context.Context, url string) (isLeader bool, err error) {
	client, err := connect(ctx, url)
	if err != nil {
		return false, err
	}
	defer client.Close()
	for {
		_, err := client.Get(ctx, "health")
		if err == nil {
			break
		}
		if !sleep(ctx, pollInterval) {
			return false, err
		}
	}
	status, err := client.Status(ctx, url)
	if err != nil {
		return false, err
	}
	return status.Leader == status.Header.MemberId, nil
}

func connect(ctx context.Context, urls ...string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{Context: ctx, Endpoints: urls, Logger: zap.NewNop()})
}

// sleep returns false if the context ends first.
func sleep(ctx context.Context, length time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(length):
		return true
	}
}
