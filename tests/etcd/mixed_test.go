// Runs etcd's robustness suite on a cluster in which one binary is etcd and the other is stele.
// scripts/etcd-robustness.sh adds this file to the suite's package. The file only chooses the members
// and the fault. The traffic, the server options and all validation are the suite's.
package robustness

import (
	"context"
	"flag"
	"fmt"
	"math/rand"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/failpoint"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/scenarios"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
)

var (
	runNumber   = flag.Int("run-number", 0, "selects the layout, the fault and the traffic")
	etcdBinary  = flag.String("etcd-binary", "", "the path of etcd")
	steleBinary = flag.String("stele-binary", "", "the path of stele")
)

// In the suite's mixed clusters, members 0 and 1 run one binary and member 2 runs the other.
const minority = 2

type layout struct {
	version            e2e.ClusterVersion
	isSteleLastVersion bool
	leader             int
}

var layouts = []layout{
	{e2e.MinorityLastVersion, true, 0},
	{e2e.MinorityLastVersion, false, 0},
	{e2e.QuorumLastVersion, true, minority},
	{e2e.QuorumLastVersion, false, minority},
	{e2e.MinorityLastVersion, true, minority},
	{e2e.MinorityLastVersion, false, minority},
	{e2e.QuorumLastVersion, true, 0},
	{e2e.QuorumLastVersion, false, 0},
}

type fault struct {
	name      string
	failpoint failpoint.Failpoint
	// Whether peers connect through the suite's proxy. It stops accepting connections after 16 errors,
	// which a member that is down for a few tenths of a second can cause.
	needsProxy bool
}

// Seven faults and eight layouts have no common divisor, so 56 consecutive runs cover all pairs. The
// suite's other failpoints need gofail, or downgrade the cluster to another release of etcd.
var faults = []fault{
	{"Kill", failpoint.KillFailpoint, false},
	{"Pause", pause{}, false},
	{"Blackhole", failpoint.BlackholePeerNetwork, true},
	{"BlackholeUntilSnapshot", failpoint.BlackholeUntilSnapshot, true},
	{"Delay", failpoint.DelayPeerNetwork, true},
	{"Drop", failpoint.DropPeerNetwork, true},
	{"MemberReplace", replace{failpoint.MemberReplace}, false},
}

func TestMixed(t *testing.T) {
	testRunner.BeforeTest(t)
	layout, fault := layouts[*runNumber%len(layouts)], faults[*runNumber%len(faults)]
	e2e.BinPath.Etcd, e2e.BinPath.EtcdLastRelease = *steleBinary, *etcdBinary
	if layout.isSteleLastVersion {
		e2e.BinPath.Etcd, e2e.BinPath.EtcdLastRelease = *etcdBinary, *steleBinary
	}
	scenario := chooseScenario(t, layout, fault)
	logger := zaptest.NewLogger(t)
	scenario.Cluster.Logger = logger

	cluster, err := e2e.InitEtcdProcessCluster(t, &scenario.Cluster)
	require.NoError(t, err)
	// The script prints this line.
	fmt.Printf("scenario: %s, %s %s %s, %s leads, %s\n", fault.name, kind(cluster.Procs[0]),
		kind(cluster.Procs[1]), kind(cluster.Procs[2]), kind(cluster.Procs[layout.leader]), scenario.Name)
	defer forcestopCluster(cluster)
	_, err = e2e.StartEtcdProcessCluster(t.Context(), t, cluster, cluster.Cfg)
	require.NoError(t, err)
	require.NoError(t, failpoint.Validate(cluster, scenario.Failpoint, scenario.Profile))

	testRobustness(t.Context(), t, logger, scenario, cluster)

	// The suite skips a WAL that it cannot read, and would then validate without that member's log.
	for _, member := range cluster.Procs {
		_, _, err := report.ReadWAL(logger, member.Config().DataDirPath)
		require.NoError(t, err, "the WAL of %s (%s)", member.Config().Name, kind(member))
	}
}

// Takes one of the suite's scenarios for three members, with its random server options.
func chooseScenario(t *testing.T, layout layout, fault fault) scenarios.TestScenario {
	all := slices.DeleteFunc(scenarios.Exploratory(t), func(scenario scenarios.TestScenario) bool {
		return scenario.Cluster.ClusterSize != 3
	})
	// The second term gives a layout different traffic each time it comes up.
	scenario := all[(*runNumber+*runNumber/len(layouts))%len(all)]
	scenario.Failpoint = fault.failpoint
	scenario.Cluster.Version = layout.version
	scenario.Cluster.InitialLeaderIndex = layout.leader
	scenario.Cluster.GoFailEnabled = false
	scenario.Cluster.PeerProxy = fault.needsProxy
	if fault.failpoint == failpoint.BlackholeUntilSnapshot {
		// The suite offers this fault only if 200 entries are enough to force a snapshot.
		scenario.Cluster.ServerConfig.SnapshotCount = 50
		scenario.Cluster.ServerConfig.SnapshotCatchUpEntries = 100
	}
	return scenario
}

func kind(member e2e.EtcdProcess) string {
	if member.Config().ExecPath == *steleBinary {
		return "stele"
	}
	return "etcd"
}

// Stops a member with SIGSTOP until the others have had time to elect a new leader. The suite has no
// such failpoint.
type pause struct{}

func (pause) Name() string { return "Pause" }

func (pause) Available(e2e.EtcdProcessClusterConfig, e2e.EtcdProcess, traffic.Profile) bool {
	return true
}

func (pause) Inject(_ context.Context, _ *testing.T, _ *zap.Logger, cluster *e2e.EtcdProcessCluster,
	_ time.Time, _ identity.Provider) ([]report.ClientReport, error) {
	// Prefer the leader, because it wakes up believing that it still leads.
	member := cluster.Procs[cluster.Cfg.InitialLeaderIndex]
	if rand.Intn(2) == 0 {
		member = cluster.Procs[rand.Intn(len(cluster.Procs))]
	}
	if err := member.Pause(); err != nil {
		return nil, err
	}
	// An election starts within two election timeouts. The new leader then gets half a second of writes.
	time.Sleep(time.Duration(2*cluster.Cfg.ServerConfig.ElectionMs+500) * time.Millisecond)
	return nil, member.Resume()
}

// The suite's MemberReplace, for all layouts. The suite excludes some because an older release may be
// unable to join. Here both kinds must be able to.
type replace struct{ failpoint.Failpoint }

func (replace) Available(e2e.EtcdProcessClusterConfig, e2e.EtcdProcess, traffic.Profile) bool {
	return true
}
