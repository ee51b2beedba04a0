// Runs each member of etcd's integration suite as a process of $STELE_BINARY. The suite itself would
// start etcd inside the test's process. scripts/etcd-tests.sh adds this file to the suite's framework,
// and connects the two with process.sed.
//
// The framework opens the members' sockets. A relay passes their connections on to the process, and
// drops those between partitioned members.
package integration

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/testutil"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/config"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
)

const (
	// Each test has a network of its own, so all ports are free.
	firstPort    = 26000
	pollInterval = 5 * time.Millisecond
	// A member without a quorum does not become ready, and Launch must return all the same.
	readyWait = 1500 * time.Millisecond
)

var (
	usedPorts atomic.Int32
	// Maps a process id to its *Process.
	processes sync.Map
	// Maps each relayed net.Conn to its route.
	routes sync.Map
)

// Process takes the place of a member's EtcdServer.
type Process struct {
	// Always nil. Tests that use etcd's internals compile, and then panic.
	*etcdserver.EtcdServer
	Cfg config.ServerConfig

	command       *exec.Cmd
	ready, exited chan struct{}
	// The end of the log. Read it only after the exit.
	lastLine string
	// A client address without TLS.
	statusAddress string
	id, leader    atomic.Uint64
	isPaused      atomic.Bool
	cutPeers      sync.Map
}

// Launch starts the member's process and its relays.
func (m *Member) Launch() error {
	client, peer := newAddress(), newAddress()
	p := &Process{Cfg: m.ServerConfig, statusAddress: newAddress()}
	p.ready, p.exited = make(chan struct{}), make(chan struct{})
	if m.Server != nil {
		p.id.Store(m.Server.id.Load())
	}
	p.command = exec.Command(os.Getenv("STELE_BINARY"), m.flags(client, peer, p.statusAddress)...)
	p.command.Env = []string{}
	log, err := p.command.StderrPipe()
	if err != nil {
		return err
	}
	if err = p.command.Start(); err != nil {
		return err
	}
	processes.Store(p.command.Process.Pid, p)
	m.Server, m.RaftHandler = p, &testutil.PauseableHandler{}
	go p.follow(m.Name, log)

	for !p.hasExited() && !isListening(peer) {
		time.Sleep(pollInterval)
	}
	m.relay(peer, m.PeerListeners...)
	select {
	case <-p.exited:
		// A removed member starts, and then stops without an error.
		if !p.command.ProcessState.Success() {
			return fmt.Errorf("member %s did not start: %s", m.Name, p.lastLine)
		}
	case <-p.ready:
	case <-time.After(readyWait):
	}
	m.relay(client, m.ClientListeners...)
	if m.GRPCListener != nil {
		m.relay(client, m.GRPCListener)
	}
	if m.Client == nil && m.GRPCURL != "" {
		m.Client, err = NewClientV3(m)
	}
	return err
}

func (m *Member) flags(client, peer, status string) (flags []string) {
	set := func(name string, value any) {
		// In the framework, zero selects the default.
		if text := fmt.Sprint(value); text != "" && text != "0" && text != "0s" {
			flags = append(flags, "--"+name+"="+text)
		}
	}
	var suites []string
	setTLS := func(prefix string, info *transport.TLSInfo) (scheme string) {
		if info == nil {
			return "http://"
		}
		set(prefix+"cert-file", info.CertFile)
		set(prefix+"key-file", info.KeyFile)
		set(prefix+"client-cert-file", info.ClientCertFile)
		set(prefix+"client-key-file", info.ClientKeyFile)
		set(prefix+"trusted-ca-file", info.TrustedCAFile)
		set(prefix+"client-cert-auth", info.ClientCertAuth)
		for _, suite := range info.CipherSuites {
			suites = append(suites, tls.CipherSuiteName(suite))
		}
		return "https://"
	}
	set("name", m.Name)
	set("data-dir", m.DataDir)
	set("listen-client-urls", setTLS("", m.ClientTLSInfo)+client+",http://"+status)
	set("listen-peer-urls", setTLS("peer-", m.PeerTLSInfo)+peer)
	set("cipher-suites", strings.Join(suites, ","))
	set("advertise-client-urls", m.ClientURLs)
	set("initial-advertise-peer-urls", m.PeerURLs)
	set("initial-cluster", m.InitialPeerURLsMap)
	set("initial-cluster-token", m.InitialClusterToken)
	if !m.NewCluster {
		set("initial-cluster-state", "existing")
	}
	set("force-new-cluster", m.ForceNewCluster)
	set("strict-reconfig-check", m.StrictReconfigCheck)
	set("max-learners", m.MaxLearners)
	set("heartbeat-interval", m.TickMs)
	set("election-timeout", int(m.TickMs)*m.ElectionTicks)
	set("snapshot-count", m.SnapshotCount)
	set("snapshot-catchup-entries", m.SnapshotCatchUpEntries)
	set("quota-backend-bytes", m.QuotaBackendBytes)
	set("max-txn-ops", m.MaxTxnOps)
	set("max-request-bytes", m.MaxRequestBytes)
	set("auth-token", m.AuthToken)
	set("bcrypt-cost", m.BcryptCost)
	set("metrics", m.Metrics)
	set("corrupt-check-time", m.CorruptCheckTime)
	set("feature-gates", fmt.Sprintf("LeaseCheckpoint=%v,LeaseCheckpointPersist=%v",
		m.options.EnableLeaseCheckpoint, m.options.LeaseCheckpointPersist))
	set("grpc-keepalive-min-time", m.options.GRPCKeepAliveMinTime)
	set("grpc-keepalive-interval", m.options.GRPCKeepAliveInterval)
	set("grpc-keepalive-timeout", m.options.GRPCKeepAliveTimeout)
	// Some tests set this interval in a global variable of etcd.
	set("watch-progress-notify-interval", cmp.Or(m.WatchProgressNotifyInterval, v3rpc.GetProgressReportInterval()))
	return flags
}

// follow prints the server's log until the server exits.
func (p *Process) follow(name string, log io.Reader) {
	setReady := sync.OnceFunc(func() {
		// Learn the id now. Once a test has enabled authentication, Status is refused.
		p.status()
		close(p.ready)
	})
	for lines := bufio.NewReader(log); ; {
		line, err := lines.ReadString('\n')
		if err != nil {
			break
		}
		fmt.Print(name, ": ", line)
		p.lastLine = line
		if strings.Contains(line, "ready to serve client requests") {
			setReady()
		}
	}
	fmt.Println(name, "has exited:", p.command.Wait())
	close(p.exited)
}

func (p *Process) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// status updates the id and the leader. If the server does not answer, it keeps them and returns nil.
func (p *Process) status() *pb.StatusResponse {
	// The framework polls in loops that have no pause.
	time.Sleep(pollInterval)
	plain := grpc.WithTransportCredentials(insecure.NewCredentials())
	connection, err := grpc.NewClient("passthrough:///"+p.statusAddress, plain)
	if err != nil {
		panic(err)
	}
	defer connection.Close()
	ctx, cancel := context.WithTimeout(context.Background(), RequestTimeout/4)
	defer cancel()
	status, err := pb.NewMaintenanceClient(connection).Status(ctx, &pb.StatusRequest{})
	if err == nil {
		p.id.Store(status.Header.MemberId)
		p.leader.Store(status.Leader)
	}
	return status
}

func (p *Process) MemberID() types.ID {
	for p.id.Load() == 0 && !p.hasExited() {
		p.status()
	}
	return types.ID(p.id.Load())
}

func (p *Process) Lead() uint64 {
	p.status()
	return p.leader.Load()
}

func (p *Process) HardStop() {
	// Kill fails only if the process has already exited.
	_ = p.command.Process.Kill()
	<-p.exited
}

func (p *Process) CutPeer(id types.ID) {
	p.cutPeers.Store(id, true)
	closeCutRoutes()
}

func (p *Process) PauseSending() {
	p.isPaused.Store(true)
	closeCutRoutes()
}

func (p *Process) MendPeer(id types.ID)         { p.cutPeers.Delete(id) }
func (p *Process) ResumeSending()               { p.isPaused.Store(false) }
func (p *Process) Leader() types.ID             { return types.ID(p.Lead()) }
func (p *Process) AppliedIndex() uint64         { return p.status().GetRaftAppliedIndex() }
func (p *Process) ReadyNotify() <-chan struct{} { return p.ready }
func (p *Process) StopNotify() <-chan struct{}  { return p.exited }

func (m *Member) relay(address string, listeners ...net.Listener) {
	to := m.Server
	for _, listener := range listeners {
		m.ServerClosers = append(m.ServerClosers, func() { listener.Close() })
		go func() {
			for {
				incoming, err := listener.Accept()
				if err != nil {
					return
				}
				go route{openedBy(incoming), to}.carry(incoming, address)
			}
		}()
	}
}

// A route is the two ends of a connection. For a client's connection, from is nil.
type route struct{ from, to *Process }

// carry copies in both directions. An error on either side closes both, as on a direct connection.
func (r route) carry(incoming net.Conn, address string) {
	defer incoming.Close()
	routes.Store(incoming, r)
	defer routes.Delete(incoming)
	if r.isCut() {
		return
	}
	outgoing, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	go func() {
		defer outgoing.Close()
		io.Copy(outgoing, incoming)
	}()
	io.Copy(incoming, outgoing)
}

func (r route) isCut() bool {
	if r.from == nil {
		return false
	}
	_, isCut := r.to.cutPeers.Load(types.ID(r.from.id.Load()))
	return isCut || r.from.isPaused.Load() || r.to.isPaused.Load()
}

func closeCutRoutes() {
	for connection, r := range routes.Range {
		if r.(route).isCut() {
			connection.(net.Conn).Close()
		}
	}
}

// openedBy returns the member that opened a connection, or nil. Members use Unix sockets.
func openedBy(connection net.Conn) (from *Process) {
	socket, isUnix := connection.(*net.UnixConn)
	if !isUnix {
		return nil
	}
	raw, err := socket.SyscallConn()
	if err == nil {
		err = raw.Control(func(descriptor uintptr) {
			peer, err := syscall.GetsockoptUcred(int(descriptor), syscall.SOL_SOCKET, syscall.SO_PEERCRED)
			if err != nil {
				panic(err)
			}
			if found, isMember := processes.Load(int(peer.Pid)); isMember {
				from = found.(*Process)
			}
		})
	}
	if err != nil {
		panic(err)
	}
	return from
}

func newAddress() string {
	return fmt.Sprintf("127.0.0.1:%d", firstPort+usedPorts.Add(1))
}

func isListening(address string) bool {
	connection, err := net.Dial("tcp", address)
	return err == nil && connection.Close() == nil
}
