// A disk whose syncs take a chosen time.
//
// A seccomp filter passes a server's fsync and fdatasync to this program, which reports success
// after the delay. The real sync is skipped, so that the machine's disk does not add its own time.
// Reads and writes are not delayed. A preloaded library would miss etcd, which does not use libc.

package main

import (
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
	"stele.dev/benches/report"
)

type disk struct {
	mutex        sync.Mutex
	syncTime     time.Duration
	stalledUntil time.Time
	// How long each sync was held, since the last call of takeMedianMillis.
	heldMillis []float64
}

// seccompMessage has room for Linux's seccomp_notif and seccomp_notif_resp. Both begin with the
// call's ID, and a response that is otherwise zero means success.
type seccompMessage struct {
	id uint64
	_  [72]byte
}

// start starts the command on this disk, and answers its syncs until it has exited.
func (d *disk) start(command *exec.Cmd, exited <-chan struct{}, abort func(error)) error {
	started := make(chan error)
	go func() {
		// The child inherits this thread's filter. A filter cannot be removed, so the thread stays
		// locked, and ends with the goroutine.
		runtime.LockOSThread()
		listener, err := interceptSyncs()
		if err == nil {
			defer unix.Close(listener)
			err = command.Start()
		}
		if started <- err; err != nil {
			return
		}
		if err := d.answerSyncs(listener, exited); err != nil {
			abort(fmt.Errorf("delaying syncs: %w", err))
		}
	}()
	return <-started
}

func (d *disk) setSyncTime(length time.Duration) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	d.syncTime = length
}

// stall holds all new syncs until this time has passed.
func (d *disk) stall(length time.Duration) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	d.stalledUntil = time.Now().Add(length)
}

func (d *disk) takeMedianMillis() float64 {
	d.mutex.Lock()
	held := d.heldMillis
	d.heldMillis = nil
	d.mutex.Unlock()
	return report.Median(held)
}

func (d *disk) endOfSync(begun time.Time) time.Time {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	return begun.Add(max(d.syncTime, d.stalledUntil.Sub(begun)))
}

func (d *disk) answerSyncs(listener int, exited <-chan struct{}) error {
	var queue delayQueue
	return queue.serve(listener, exited, func() error {
		var request seccompMessage
		if err := request.transfer(listener, unix.SECCOMP_IOCTL_NOTIF_RECV); err != nil {
			return ignoreWithdrawn(err)
		}
		begun := time.Now()
		queue.add(d.endOfSync(begun), func() error {
			d.mutex.Lock()
			d.heldMillis = append(d.heldMillis, time.Since(begun).Seconds()*1000)
			d.mutex.Unlock()
			response := seccompMessage{id: request.id}
			return ignoreWithdrawn(response.transfer(listener, unix.SECCOMP_IOCTL_NOTIF_SEND))
		})
		return nil
	})
}

func (m *seccompMessage) transfer(listener int, operation uintptr) error {
	for {
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(listener), operation, uintptr(unsafe.Pointer(m)))
		if errno == 0 {
			return nil
		}
		if errno != unix.EINTR {
			return errno
		}
	}
}

// ignoreWithdrawn drops the error for a sync whose thread was interrupted or killed.
func ignoreWithdrawn(err error) error {
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}

// interceptSyncs returns a file that receives the syncs of this thread and of its future children.
func interceptSyncs() (int, error) {
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, err
	}
	// The first instruction loads the number of the system call.
	code := []unix.SockFilter{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}}
	for _, number := range []uint32{unix.SYS_FSYNC, unix.SYS_FDATASYNC} {
		code = append(code,
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: number, Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF})
	}
	code = append(code, unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW})

	// As with a real disk, only a fatal signal interrupts a sync that has begun.
	listener, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER,
		unix.SECCOMP_FILTER_FLAG_NEW_LISTENER|unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV,
		uintptr(unsafe.Pointer(&unix.SockFprog{Len: uint16(len(code)), Filter: &code[0]})))
	if errno != 0 {
		return 0, fmt.Errorf("installing a seccomp filter, which needs Linux 5.19: %w", errno)
	}
	return int(listener), nil
}
