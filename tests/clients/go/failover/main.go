// Command failover records what etcd's Go client feels while a test disturbs a cluster.
// tests/robustness/stage runs it; it starts no server and injects no fault.
//
// Each argument is one client: its endpoints, separated by commas. The program prints a report, as
// one line of JSON, once all clients run and after each of these commands on stdin:
//
//	report                      does nothing else
//	flood URL WRITERS SECONDS   starts writers that put as fast as they can
//	finish URL                  stops the clients, and compares their writes with this member's data
//
// It exits when stdin ends.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	// Longer than the servers' request timeout of 7 s, so that their errors show.
	callTimeout = 10 * time.Second
	// The limit of the calls before and after a measurement. It only prevents a hang.
	patience = 2 * time.Minute
	// The pause of a loop after an error.
	retryPause = 100 * time.Millisecond
)

// A measurement is the state that all clients share.
type measurement struct {
	prefix  string // differs from that of earlier measurements on the same cluster
	clients []*client
	running context.Context
	stop    context.CancelFunc
	calls   sync.WaitGroup
	flooded atomic.Int64

	mutex      sync.Mutex // guards the fields below, and those of the clients
	revision   int64      // the highest that a put has returned
	counters   []counter
	violations []string
}

func main() {
	period := flag.Duration("period", 100*time.Millisecond, "each client starts a put and a get this often")
	counters := flag.Int("counters", 0, "the number of counters that all clients increment by compare-and-swap")
	flag.Parse()
	m := &measurement{
		prefix:     fmt.Sprintf("failover/%d/", time.Now().UnixNano()),
		counters:   make([]counter, *counters),
		violations: []string{},
	}
	m.running, m.stop = context.WithCancel(context.Background())
	for number, endpoints := range flag.Args() {
		m.clients = append(m.clients, newClient(m, number, strings.Split(endpoints, ",")))
	}
	for _, c := range m.clients {
		m.calls.Go(func() { c.callEvery(*period) })
		for number := range m.counters {
			m.calls.Go(func() { c.count(number) })
		}
	}
	m.report()
	input := bufio.NewScanner(os.Stdin)
	for input.Scan() {
		m.obey(input.Text())
		m.report()
	}
	check("read a command", input.Err())
}

func (m *measurement) obey(line string) {
	switch command, arguments, _ := strings.Cut(line, " "); command {
	case "report":
	case "flood":
		var url string
		var writers, seconds int
		_, err := fmt.Sscan(arguments, &url, &writers, &seconds)
		check("parse "+line, err)
		m.flood(connect(url), writers, time.Now().Add(time.Duration(seconds)*time.Second))
	case "finish":
		m.stop()
		m.calls.Wait()
		m.verify(connect(arguments))
	default:
		log.Fatalf("there is no command %q; use report, flood or finish", command)
	}
}

func (m *measurement) report() {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	var clients []felt
	for _, c := range m.clients {
		clients = append(clients, c.felt)
	}
	report := map[string]any{"clients": clients, "flooded": m.flooded.Load(), "violations": m.violations}
	check("print the report", json.NewEncoder(os.Stdout).Encode(report))
}

// flood is background load, which a server may refuse. Only its successes are counted.
func (m *measurement) flood(etcd *clientv3.Client, writers int, end time.Time) {
	value := strings.Repeat("v", 256)
	for writer := range writers {
		go func() {
			for time.Now().Before(end) {
				if _, err := etcd.Put(m.running, fmt.Sprint("flood/", writer), value); err != nil {
					time.Sleep(retryPause)
				} else {
					m.flooded.Add(1)
				}
			}
		}()
	}
}

func (m *measurement) update(change func()) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	change()
}

// violate records a broken guarantee. The caller holds the mutex.
func (m *measurement) violate(format string, values ...any) {
	m.violations = append(m.violations, fmt.Sprintf(format, values...))
}

// connect pings as often as kube-apiserver does. All other options are the client's defaults.
func connect(endpoint string) *clientv3.Client {
	etcd, err := clientv3.New(clientv3.Config{
		Endpoints:            []string{endpoint},
		DialKeepAliveTime:    30 * time.Second,
		DialKeepAliveTimeout: 10 * time.Second,
		Logger:               zap.NewNop(),
	})
	check("connect to "+endpoint, err)
	return etcd
}

func check(action string, err error) {
	if err != nil {
		log.Fatalf("cannot %s: %v", action, err)
	}
}
