// Gives a client a source address of its own. stele tells clients apart by their addresses, and
// kube-apiserver has no option to choose one.

package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"

	"stele.dev/benches/launcher"
)

// ownAddress counts up from 127.0.0.2. Linux routes all of 127.0.0.0/8 to loopback.
func ownAddress(number int) netip.Addr {
	host := 2 + number
	return netip.AddrFrom4([4]byte{127, byte(host >> 16), byte(host >> 8), byte(host)})
}

func dialFrom(ctx context.Context, source netip.Addr, address string) (net.Conn, error) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: source.AsSlice()}}
	return dialer.DialContext(ctx, "tcp", address)
}

// forwardFrom returns an address whose connections reach the member from this source address,
// until the context ends.
func (c *cluster) forwardFrom(ctx context.Context, source netip.Addr, member int) (string, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	context.AfterFunc(ctx, func() { listener.Close() })

	go func() {
		err := forwardAll(ctx, listener, source, c.ClientAddress(member))
		if ctx.Err() == nil {
			c.Abort(fmt.Errorf("forwarding from %s to %s: %w", source, launcher.MemberName(member), err))
		}
	}()
	return listener.Addr().String(), nil
}

func forwardAll(ctx context.Context, listener net.Listener, source netip.Addr, address string) error {
	for {
		client, err := listener.Accept()
		if err != nil {
			return err
		}
		server, err := dialFrom(ctx, source, address)
		if err != nil {
			client.Close()
			return err
		}
		go copyAndClose(server, client)
		go copyAndClose(client, server)
	}
}

// copyAndClose passes on an end or a failure of the connection by closing the other side.
func copyAndClose(to, from net.Conn) {
	defer to.Close()
	io.Copy(to, from)
}
