// Holds packets or syncs until they are due.
//
// Go's timers can be a millisecond late, which is as long as the shortest delay. So the queue
// waits in ppoll, whose timeout is precise.

package main

import (
	"errors"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// An idle queue notices within this time that it should stop.
const maxPollTime = 100 * time.Millisecond

// delayQueue is sorted by due time. Actions with equal times keep their order.
type delayQueue []delayed

type delayed struct {
	due time.Time
	act func() error
}

// serve calls receive whenever the file is readable, and runs the actions that are due.
func (q *delayQueue) serve(file int, stop <-chan struct{}, receive func() error) error {
	files := []unix.PollFd{{Fd: int32(file), Events: unix.POLLIN}}
	for {
		select {
		case <-stop:
			return nil
		default:
		}
		if err := q.release(time.Now()); err != nil {
			return err
		}

		wait := maxPollTime
		if len(*q) > 0 {
			wait = min(wait, max(0, time.Until((*q)[0].due)))
		}
		timeout := unix.NsecToTimespec(wait.Nanoseconds())
		_, err := unix.Ppoll(files, &timeout, nil)
		if err == nil && files[0].Revents&unix.POLLIN != 0 {
			err = receive()
		}
		if err != nil && !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

func (q *delayQueue) add(due time.Time, act func() error) {
	at := len(*q)
	for at > 0 && (*q)[at-1].due.After(due) {
		at--
	}
	*q = slices.Insert(*q, at, delayed{due, act})
}

func (q *delayQueue) release(now time.Time) error {
	for len(*q) > 0 && !(*q)[0].due.After(now) {
		if err := (*q)[0].act(); err != nil {
			return err
		}
		*q = (*q)[1:]
	}
	return nil
}
