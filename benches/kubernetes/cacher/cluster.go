// The three members of one run, which listen on loopback.

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"path/filepath"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"stele.dev/launcher"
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
	launcher.Group
}

func memberName(member int) string { return fmt.Sprint("member-", member) }

func (c *cluster) clientAddress(member int) string { return fmt.Sprint("127.0.0.1:", c.port+2*member) }
func (c *cluster) peerAddress(member int) string   { return fmt.Sprint("127.0.0.1:", c.port+2*member+1) }

// start returns the members' client URLs, with the leader's first.
func (c *cluster) start(ctx context.Context) ([]string, error) {
	all := c.members()
	var urls []string
	for _, member := range all {
		command, err := member.Command(c.target.binary, all, c.target.flags...)
		if err != nil {
			return nil, err
		}
		if err := c.Launch(member.Name, command); err != nil {
			return nil, err
		}
		urls = append(urls, member.ClientURL.String())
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

func (c *cluster) members() []launcher.Member {
	var all []launcher.Member
	for member := range members {
		peerURL := url.URL{Scheme: "http", Host: c.peerAddress(member)}
		all = append(all, launcher.Member{
			Name:          memberName(member),
			DataDir:       filepath.Join(c.dir, memberName(member)),
			ClientURL:     url.URL{Scheme: "http", Host: c.clientAddress(member)},
			PeerURL:       peerURL,
			ListenPeerURL: peerURL,
		})
	}
	return all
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
