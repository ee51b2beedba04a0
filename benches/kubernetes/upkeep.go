// What an operator does to a large cluster while it serves: a snapshot, a check, a replacement and
// the daily comparison of the members.
//
// The load uses the first two members, and the third one is killed and replaced. A failed call of
// the load, or a missed event, fails the run.

package main

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
	"stele.dev/benches/launcher"
	"stele.dev/benches/proc"
	"stele.dev/benches/report"
)

const (
	// The member that the load does not use.
	spareMember = otherFollower
	// The first step has only the load, for comparison. It includes a compaction.
	undisturbedTime = 70 * time.Second
	stepTimeout     = time.Hour
	// The disk space of three members for a byte of pods, with their history and logs.
	diskBytesPerPodByte = 1.9
)

var failedComparison = regexp.MustCompile(`data inconsistency|hashes.*will retry`)

// upkeepStep is what the load has felt during one step.
type upkeepStep struct {
	Name    string  `json:"name"`
	Seconds float64 `json:"seconds"`
	// Of the pods' writes. They have no calls if none has ended during the step.
	Writes report.Latency `json:"writes"`
	// Of all calls and watch events.
	SlowestMillis float64 `json:"slowest_ms"`
	Failures      int     `json:"failures"`
	// The raft terms that have begun.
	Elections uint64 `json:"elections"`
	// The sum of the members' peaks.
	MemoryBytes float64 `json:"memory_bytes"`
}

type upkeep struct {
	cluster *cluster
	mix     *mix
	profile profile
	// Of the first member.
	client *clientv3.Client
	out    *result
	// The length of the spare member's log before its last start.
	logOffset int64
}

// checkRoom refuses a profile that would fill the disk after many minutes of loading.
func checkRoom(dir string, p profile) error {
	var disk unix.Statfs_t
	if err := unix.Statfs(dir, &disk); err != nil {
		return err
	}
	free := float64(disk.Bavail) * float64(disk.Bsize)
	needed := diskBytesPerPodByte * float64(p.pods) * float64(p.podBytes)
	if free >= needed {
		return nil
	}
	return fmt.Errorf("%s need %.0f GB in %s, which has %.0f GB: choose another --data, or multiply --scale by %.2f",
		p.title(), needed/1e9, dir, free/1e9, math.Floor(100*free/needed)/100)
}

// runUpkeep plays the load until all steps have ended.
func runUpkeep(ctx context.Context, p profile, c *cluster, m *mix, out *result) error {
	ctx, cancel := context.WithCancel(ctx)
	defer m.disconnect()
	defer cancel()
	if err := getReady(ctx, c, m, c.Size-1); err != nil {
		return err
	}
	client, err := c.Connect(ctx, leader)
	if err != nil {
		return err
	}
	defer client.Close()

	stop := make(chan struct{})
	var load sync.WaitGroup
	m.recorder.begin()
	load.Go(func() {
		s := &schedule{recorder: m.recorder, abort: c.Abort, stop: stop}
		s.play(ctx, m.activities(p), math.MaxInt64)
	})

	u := &upkeep{cluster: c, mix: m, profile: p, client: client, out: out}
	err = u.runSteps(ctx)
	close(stop)
	load.Wait()
	if err != nil {
		return err
	}
	return m.checkWatchers(ctx)
}

func (u *upkeep) runSteps(ctx context.Context) error {
	steps := []struct {
		name string
		run  func(context.Context) error
	}{
		{"no other work", u.wait},
		{"streamed snapshot", u.streamSnapshot},
		{"check cluster", u.checkCluster},
		{"replacement", u.replaceMember},
		{"restart after kill -9", u.restartOverdueMember},
		{"new leader, until it compares", u.awaitComparisonStart},
		{"daily comparison", u.awaitComparisonEnd},
	}
	for _, step := range steps {
		if err := u.measure(ctx, step.name, step.run); err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
	}
	return nil
}

func (u *upkeep) measure(ctx context.Context, name string, run func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	before, err := u.client.Status(ctx, u.cluster.ClientAddress(leader))
	if err != nil {
		return err
	}
	if _, err := proc.TakePeakMemory(u.cluster.Pids()...); err != nil {
		return err
	}

	begun := time.Now()
	if err := run(ctx); err != nil {
		return err
	}
	step := upkeepStep{Name: name, Seconds: time.Since(begun).Seconds()}

	times, failures := u.mix.recorder.takeWindow()
	step.Failures = failures
	for kind, each := range times {
		ofKind := report.LatencyOf(each)
		step.SlowestMillis = max(step.SlowestMillis, ofKind.Max)
		if kind == "pod" {
			step.Writes = ofKind
		}
	}

	after, err := u.client.Status(ctx, u.cluster.ClientAddress(leader))
	if err != nil {
		return err
	}
	step.Elections = after.RaftTerm - before.RaftTerm
	memory, err := proc.TakePeakMemory(u.cluster.Pids()...)
	if err != nil {
		return err
	}
	step.MemoryBytes = memory

	u.out.Upkeep = append(u.out.Upkeep, step)
	fmt.Printf("%s: %s s, %d failed calls\n", name, report.Number(step.Seconds), step.Failures)
	return nil
}

func (u *upkeep) wait(ctx context.Context) error {
	launcher.Sleep(ctx, undisturbedTime)
	files, err := u.cluster.UsedBytes(launcher.StoreFolder)
	if err != nil {
		return err
	}
	fmt.Printf("the three stores have %s GB of files\n", report.Number(files/1e9))
	return nil
}

// streamSnapshot keeps nothing, so it needs no room on the members' disk. Its time lacks that of writing a file.
func (u *upkeep) streamSnapshot(ctx context.Context) error {
	length, err := discardSnapshot(ctx, u.client)
	if err != nil {
		return err
	}
	if podBytes := int64(u.profile.pods) * int64(u.profile.podBytes); length < podBytes {
		return fmt.Errorf("it has %d bytes, but the pods alone have %d", length, podBytes)
	}
	fmt.Printf("the snapshot has %s GB\n", report.Number(float64(length)/1e9))
	return nil
}

func (u *upkeep) checkCluster(ctx context.Context) error {
	c := u.cluster
	command := c.Target.Tool(ctx, "etcdctl", "check", "cluster", "--endpoints", strings.Join(c.ClientURLs(), ","))
	command.Args = append(command.Args, c.ClientFlags...)
	command.Env = append(command.Env, "TMPDIR="+c.Dir)
	command.Stdout = os.Stdout
	command.Stderr = os.Stderr
	return command.Run()
}

// spareFollowerID returns the spare member's id, once the first member leads. After an election, a
// step would otherwise kill the leader, or ask a follower to hand over the leadership.
func (u *upkeep) spareFollowerID(ctx context.Context) (uint64, error) {
	if _, err := u.cluster.LeadFromFirst(ctx); err != nil {
		return 0, err
	}
	status, err := u.client.Status(ctx, u.cluster.ClientAddress(spareMember))
	if err != nil {
		return 0, err
	}
	return status.Header.MemberId, nil
}

// replaceMember follows docs/operate/runbooks.md, and ends when the new member answers a linearizable get.
func (u *upkeep) replaceMember(ctx context.Context) error {
	c := u.cluster
	spareID, err := u.spareFollowerID(ctx)
	if err != nil {
		return err
	}
	if err := c.Stop(spareMember, syscall.SIGKILL); err != nil {
		return err
	}
	if err := os.RemoveAll(c.DataDir(spareMember)); err != nil {
		return err
	}

	if _, err := u.client.MemberRemove(ctx, spareID); err != nil {
		return err
	}
	if _, err := u.client.MemberAdd(ctx, []string{c.PeerURL(spareMember)}); err != nil {
		return err
	}
	// The new member may ask either member for the list, so both must have applied the change.
	if _, err := c.AwaitGet(ctx, follower, 0); err != nil {
		return err
	}
	return u.startSpareMember(ctx)
}

// restartOverdueMember gives the member a record by which the last comparison was a day ago. A short
// --stele-scrub-period would also make the members read all their files in that time.
func (u *upkeep) restartOverdueMember(ctx context.Context) error {
	c := u.cluster
	if err := c.Stop(spareMember, syscall.SIGKILL); err != nil {
		return err
	}

	// src/node/repair/comparing/record.rs has the fields, and marker_files.rs the checksum.
	const format = `{"number":0,"complete_at":{"secs":%d,"nanos":0},"witnesses":[],"differing":[],"is_undecided":false}`
	record := fmt.Sprintf(format, time.Now().Add(-25*time.Hour).Unix())
	checksum := crc32.Checksum([]byte(record), crc32.MakeTable(crc32.Castagnoli))
	path := filepath.Join(c.DataDir(spareMember), "member", launcher.StoreFolder, "compared")
	if err := os.WriteFile(path, fmt.Appendf(nil, "%s\n%08x\n", record, checksum), 0o600); err != nil {
		return err
	}
	return u.startSpareMember(ctx)
}

func (u *upkeep) startSpareMember(ctx context.Context) error {
	c := u.cluster
	log, err := os.Stat(c.LogFile(launcher.MemberName(spareMember)))
	if err != nil {
		return err
	}
	u.logOffset = log.Size()

	if err := c.Spawn(spareMember, c.Size, "existing"); err != nil {
		return err
	}
	_, err = c.AwaitGet(ctx, spareMember, u.mix.latest.Load())
	return err
}

// awaitComparisonStart makes the overdue member the leader, because only a leader compares. A member
// reads its record a minute after its start.
func (u *upkeep) awaitComparisonStart(ctx context.Context) error {
	c := u.cluster
	spareID, err := u.spareFollowerID(ctx)
	if err != nil {
		return err
	}
	if _, err := u.client.MoveLeader(ctx, spareID); err != nil {
		return err
	}

	return launcher.Retry(ctx, 2*time.Minute, func(ctx context.Context) error {
		overdue, err := c.metric(ctx, spareMember, "stele_hash_comparison_overdue_seconds")
		if err == nil && overdue == 0 {
			return errors.New("the member has not read its record")
		}
		return err
	})
}

// awaitComparisonEnd follows the leader's log, because no metric shows a failed attempt.
func (u *upkeep) awaitComparisonEnd(ctx context.Context) error {
	path := u.cluster.LogFile(launcher.MemberName(spareMember))
	for launcher.Sleep(ctx, 500*time.Millisecond) {
		log, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		// Earlier starts have written to the same file.
		for line := range strings.Lines(string(log[u.logOffset:])) {
			if strings.Contains(line, "all members have the same hash") {
				return nil
			}
			if failedComparison.MatchString(line) {
				return errors.New(line)
			}
		}
	}
	return ctx.Err()
}

func upkeepFigures(r *result) (all []figure) {
	for _, step := range r.Upkeep {
		all = append(all,
			figure{step.Name + ": time, s", step.Seconds},
			figure{step.Name + ": pods' writes", float64(step.Writes.Calls)},
			figure{step.Name + ": their p99, ms", step.Writes.P99},
			figure{step.Name + ": slowest call or event, ms", step.SlowestMillis},
			figure{step.Name + ": elections", float64(step.Elections)},
			figure{step.Name + ": peak memory, MB", step.MemoryBytes / megabyte},
			figure{step.Name + ": failed calls and checks", float64(step.Failures)},
		)
	}
	return all
}
