// Counts the TCP segments with data on the connections to some ports, through sock_diag(7).
//
// On loopback, a segment is about one write of up to 64 KB. It may contain several raft messages,
// or only a frame of HTTP/2's own. So the count does not depend on the peer protocol or on TLS.

package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// From linux/inet_diag.h: the layout of inet_diag_msg, and the attribute with tcp_info.
const (
	diagPortOffset, diagCookieOffset, diagBytes = 4, 44, 72
	diagInfo                                    = 2
)

// readSegments has both directions of each open connection that one of the ports has accepted.
func readSegments(ports []int) (reading, error) {
	sockets, err := listSockets()
	if err != nil {
		return nil, fmt.Errorf("sock_diag: %w; the kernel needs the module tcp_diag", err)
	}
	byCookie := reading{}
	for _, socket := range sockets {
		if slices.Contains(ports, int(binary.BigEndian.Uint16(socket[diagPortOffset:]))) {
			cookie := binary.NativeEndian.Uint64(socket[diagCookieOffset:])
			if byCookie[cookie], err = dataSegments(socket[diagBytes:]); err != nil {
				return nil, err
			}
		}
	}
	if len(byCookie) == 0 {
		return nil, fmt.Errorf("sock_diag lists no connection to the ports %v", ports)
	}
	return byCookie, nil
}

// listSockets returns an inet_diag_msg with its attributes for each established TCP socket.
func listSockets() ([][]byte, error) {
	link, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return nil, err
	}
	defer unix.Close(link)
	request := struct {
		unix.NlMsghdr
		family, protocol, attributes, _ uint8
		states                          uint32
		_                               [48]byte
	}{family: unix.AF_INET, protocol: unix.IPPROTO_TCP, attributes: 1 << (diagInfo - 1), states: 1 << unix.BPF_TCP_ESTABLISHED}
	request.Len, request.Type, request.Flags = uint32(binary.Size(request)), unix.SOCK_DIAG_BY_FAMILY, unix.NLM_F_REQUEST|unix.NLM_F_DUMP
	encoded, err := binary.Append(nil, binary.NativeEndian, request)
	if err != nil {
		return nil, err
	}
	if _, err := unix.Write(link, encoded); err != nil {
		return nil, err
	}
	var sockets [][]byte
	for {
		// The kernel sends at most 32 KiB at a time.
		buffer := make([]byte, 32<<10)
		length, err := unix.Read(link, buffer)
		if err != nil {
			return nil, err
		}
		messages, err := syscall.ParseNetlinkMessage(buffer[:length])
		if err != nil {
			return nil, err
		}
		for _, message := range messages {
			if message.Header.Type == unix.SOCK_DIAG_BY_FAMILY {
				sockets = append(sockets, message.Data)
			} else if status := int32(binary.NativeEndian.Uint32(message.Data)); status < 0 {
				return nil, syscall.Errno(-status)
			} else {
				return sockets, nil
			}
		}
	}
}

func dataSegments(attributes []byte) (float64, error) {
	const in, out = unsafe.Offsetof(unix.TCPInfo{}.Data_segs_in), unsafe.Offsetof(unix.TCPInfo{}.Data_segs_out)
	order := binary.NativeEndian
	for len(attributes) >= unix.SizeofRtAttr {
		length, kind := int(order.Uint16(attributes)), order.Uint16(attributes[2:])
		if length < unix.SizeofRtAttr || length > len(attributes) {
			break
		}
		if info := attributes[unix.SizeofRtAttr:length]; kind == diagInfo && len(info) >= int(out)+4 {
			return float64(order.Uint32(info[in:])) + float64(order.Uint32(info[out:])), nil
		}
		attributes = attributes[min((length+3)&^3, len(attributes)):]
	}
	return 0, errors.New("sock_diag reports no data segments; that needs Linux 4.6")
}
