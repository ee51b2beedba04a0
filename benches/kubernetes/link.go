// The network between distant members: a TUN device that delays packets.
//
// Members listen on nearHost and dial each other's farHost. The link swaps the two addresses of each
// packet, and returns it to the kernel after half a round trip. Unlike with a proxy, TCP's own windows apply.
// Clients use loopback and have no delay. The link simulates neither loss nor a limit on bandwidth.

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	linkDevice = "peers"
	// These addresses exist only in the benchmark's network namespace.
	nearHost, farNetwork = "192.0.2.1", "192.0.2.0/24"
	// Large packets leave the CPU to the servers. They also shorten TCP's slow start.
	packetBytes     = 65_000
	ipv4HeaderBytes = 20
	pingInterval    = 50 * time.Millisecond
)

type link struct {
	device         int
	roundTripNanos atomic.Int64
}

// farHost gives each member a host of its own, as in a real cluster.
func farHost(member int) string { return fmt.Sprint("192.0.2.", 2+member) }

// openLink refuses to change a network that is in use. The device lasts until the program ends.
func openLink() (*link, error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(interfaces, func(i net.Interface) bool { return i.Flags&net.FlagUp != 0 }) {
		return nil, errors.New("--conditions needs a new network namespace: use `make bench-conditions` or `unshare --net`")
	}

	request, err := unix.NewIfreq(linkDevice)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	device, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err == nil {
		err = unix.IoctlIfreq(device, unix.TUNSETIFF, request)
	}
	if err != nil {
		return nil, fmt.Errorf("creating a device with /dev/net/tun, which may need root: %w", err)
	}

	for _, arguments := range []string{
		"link set lo up",
		fmt.Sprintf("address add %s dev %s", nearHost, linkDevice),
		// The queue is long enough for all open TCP windows, so the device drops nothing.
		fmt.Sprintf("link set %s up mtu %d txqueuelen 20000", linkDevice, packetBytes),
		// Linux's default, on every host. BBR would pace packets, and nearly pause every ten seconds.
		fmt.Sprintf("route replace %s dev %s congctl cubic", farNetwork, linkDevice),
	} {
		if output, err := exec.Command("ip", strings.Fields(arguments)...).CombinedOutput(); err != nil {
			return nil, fmt.Errorf("ip %s: %w: %s", arguments, err, output)
		}
	}
	// Otherwise a run would start with what TCP has learned in the previous one.
	return &link{device: device}, os.WriteFile("/proc/sys/net/ipv4/tcp_no_metrics_save", []byte("1"), 0)
}

func (l *link) setRoundTrip(length time.Duration) { l.roundTripNanos.Store(int64(length)) }

// forward runs until the context ends. TCP's windows limit the packets that it holds.
func (l *link) forward(ctx context.Context) error {
	var queue delayQueue
	buffer := make([]byte, packetBytes)
	return queue.serve(l.device, ctx.Done(), func() error {
		length, err := unix.Read(l.device, buffer)
		if err != nil || length < ipv4HeaderBytes || buffer[0]>>4 != 4 {
			return err
		}
		due := time.Now().Add(time.Duration(l.roundTripNanos.Load()) / 2)
		// Checksums add up both addresses, so they stay valid.
		packet := slices.Clone(buffer[:length])
		copy(packet[12:16], buffer[16:20])
		copy(packet[16:20], buffer[12:16])
		queue.add(due, func() error {
			_, err := unix.Write(l.device, packet)
			return err
		})
		return nil
	})
}

// ping returns the round trip of a TCP handshake. The kernel measures it, so it does not include
// the time that this goroutine waits for a core.
func (l *link) ping() (time.Duration, error) {
	listener, err := net.Listen("tcp", nearHost+":0")
	if err != nil {
		return 0, err
	}
	defer listener.Close()
	connection, err := net.DialTimeout("tcp", fmt.Sprint(farHost(0), ":", listener.Addr().(*net.TCPAddr).Port), callTimeout)
	if err != nil {
		return 0, fmt.Errorf("measuring the round trip: %w", err)
	}
	defer connection.Close()
	socket, err := connection.(*net.TCPConn).File()
	if err != nil {
		return 0, err
	}
	defer socket.Close()
	info, err := unix.GetsockoptTCPInfo(int(socket.Fd()), unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return 0, err
	}
	return time.Duration(info.Rtt) * time.Microsecond, nil
}
