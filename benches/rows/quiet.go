// Waits until the members' background work is over.

package main

import (
	"time"

	"stele.dev/benches/proc"
)

const (
	pollInterval = 100 * time.Millisecond
	// A member is quiet if it writes nothing, and uses at most this much CPU time between two polls.
	// On a slow machine, the timers of an idle member take up to half of that.
	maxQuietCPU = 5 * time.Millisecond
	// Reads leave no background work behind, so this only has to give the idle rate.
	quietAfterReads = 2 * pollInterval
	// After this time, any use of the CPU counts as idle. Thousands of leases or watchers can keep a
	// member above maxQuietCPU for ever.
	maxBusyTime = 20 * time.Second
)

// settle waits until the members have been quiet for long enough: for afterWrites if they have
// written since the last wait. It returns their usage when the quiet began, and the share of a core
// that they have used since.
func (c *cluster) settle(afterWrites time.Duration) (since proc.Usage, idleRate float64) {
	since = must(c.Usage())
	previous := since
	busyDeadline := since.At.Add(maxBusyTime)
	for {
		c.sleep(pollInterval)
		now := must(c.Usage())
		isBusy := now.CPU-previous.CPU > time.Duration(len(c.Running))*maxQuietCPU
		hasWritten := now.WrittenBytes > previous.WrittenBytes
		if hasWritten || isBusy && now.At.Before(busyDeadline) {
			since = now
		}
		previous = now

		enough := quietAfterReads
		if now.WrittenBytes > c.settled.WrittenBytes {
			enough = afterWrites
		}
		length := now.At.Sub(since.At)
		if length >= enough {
			c.settled = now
			return since, (now.CPU - since.CPU).Seconds() / length.Seconds()
		}
	}
}
