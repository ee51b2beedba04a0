// Records a profile of the running members with perf, for --perf. It does not follow a restart, and
// the profile of a row with "-and-compact" has only the compaction.

package main

import (
	"bufio"
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
)

// startProfile returns once perf records. The returned function stops it.
func (c *cluster) startProfile(dir, rowName string) (stop func()) {
	var pids []string
	for _, pid := range c.Pids() {
		pids = append(pids, fmt.Sprint(pid))
	}
	if len(pids) == 0 {
		return func() {}
	}

	name := strings.ReplaceAll(rowName, "/", "-") + "-" + c.Target.Name + ".data"
	// perf begins disabled. It reads commands from its stdin, and confirms them on its stdout.
	perf := exec.Command("perf", "record", "--no-buildid-cache", "--freq=999", "--call-graph=dwarf,16384",
		"--delay=-1", "--control=fd:0,1", "--pid="+strings.Join(pids, ","), "--output="+filepath.Join(dir, name))
	perf.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	var messages bytes.Buffer
	perf.Stderr = &messages
	commands := must(perf.StdinPipe())
	confirmations := bufio.NewReader(must(perf.StdoutPipe()))
	check(perf.Start())

	// perf reports the signal as its exit status, so that status says nothing.
	stop = func() {
		perf.Process.Signal(os.Interrupt)
		perf.Wait()
	}
	fmt.Fprintln(commands, "enable")
	if _, err := confirmations.ReadString('\n'); err != nil {
		stop()
		fail("perf does not record: %s", messages.String())
	}
	return stop
}
