// Three real API servers create ConfigMaps under one ResourceQuota.
//
// An API server charges the quota with a swap before it creates the object. After four lost
// attempts it refuses the creation with 409. It charges for all of its waiting creations at once.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"time"

	"stele.dev/benches/launcher"
	"stele.dev/benches/report"
)

const (
	namespacePath = "/api/v1/namespaces/default"
	quotaPath     = namespacePath + "/resourcequotas/race"
	// The same object creates the quota and sets its status, which is otherwise a controller's job.
	quotaObject = `{
		"metadata": {"name": "race"},
		"spec": {"hard": {"configmaps": "1G"}},
		"status": {"hard": {"configmaps": "1G"}, "used": {"configmaps": "0"}}
	}`
	quotaWarmUpTime = time.Second
)

var clientsPerAPIServer = []int{1, 4, 16}

// quotaOnOwnMembers is the layout of kubeadm.
func (t *trial) quotaOnOwnMembers(ctx context.Context) error {
	c := t.cluster
	var endpoints [][]string
	for member := range c.Size {
		endpoints = append(endpoints, []string{c.ClientURL(member)})
	}
	return t.raceForQuota(ctx, endpoints)
}

func (t *trial) quotaOnAllMembers(ctx context.Context) error {
	c := t.cluster
	endpoints := make([][]string, c.Size)
	for server := range endpoints {
		for member := range c.Size {
			address, err := c.forwardFrom(ctx, ownAddress(server), member)
			if err != nil {
				return err
			}
			endpoints[server] = append(endpoints[server], "http://"+address)
		}
	}
	return t.raceForQuota(ctx, endpoints)
}

// raceForQuota starts an API server for each list of endpoints.
func (t *trial) raceForQuota(ctx context.Context, endpoints [][]string) error {
	if err := t.start(ctx); err != nil {
		return err
	}
	var servers []*apiServer
	for number, list := range endpoints {
		server, err := t.cluster.startAPIServer(ctx, number, list)
		if err != nil {
			return err
		}
		servers = append(servers, server)
	}
	if err := createQuota(ctx, servers); err != nil {
		return err
	}

	// Starting the API servers may have kept the leader from its heartbeats.
	if _, err := t.cluster.LeadFromFirst(ctx); err != nil {
		return err
	}
	if _, err := t.race(ctx, quotaWarmUpTime, creators(servers, 1, newRecorder())); err != nil {
		return err
	}

	_, err := t.observe(ctx, func() error {
		for _, clients := range clientsPerAPIServer {
			if err := t.quotaRound(ctx, servers, clients); err != nil {
				return err
			}
		}
		return nil
	})
	return err
}

// createQuota returns when each server charges the quota. They learn of it from their watches.
func createQuota(ctx context.Context, servers []*apiServer) error {
	if _, _, err := servers[0].call(ctx, http.MethodPost, namespacePath+"/resourcequotas", quotaObject); err != nil {
		return err
	}
	if _, _, err := servers[0].call(ctx, http.MethodPut, quotaPath+"/status", quotaObject); err != nil {
		return err
	}
	for _, server := range servers {
		if err := launcher.Retry(ctx, callTimeout, server.checkCharging); err != nil {
			return err
		}
	}
	return nil
}

func (t *trial) quotaRound(ctx context.Context, servers []*apiServer, clients int) error {
	chargesBefore, err := servers[0].readCharges(ctx)
	if err != nil {
		return err
	}
	r := newRecorder()
	result, err := t.race(ctx, t.options.duration, creators(servers, clients, r))
	if err != nil {
		return err
	}
	charges, err := servers[0].readCharges(ctx)
	if err != nil {
		return err
	}
	created := r.latency("created")
	if charges-chargesBefore != created.Calls {
		return fmt.Errorf("%d ConfigMaps were created, but the quota was charged for %d", created.Calls, charges-chargesBefore)
	}

	var names []string
	for _, server := range servers {
		names = append(names, server.name)
	}
	successes := float64(created.Calls)
	refusals := float64(r.latency("refused").Calls)
	label := fmt.Sprintf("%d x %d clients", len(servers), clients)
	t.report(label+": created, refused", "", successes, refusals)
	t.reportWithGoal(label+": refused, %", &fewRefusals, 100*report.Ratio(refusals, successes+refusals))
	t.reportSmallestShare(label, countCalls(r, names))
	t.reportWithGoal(label+": created a second", &mostOfTheRate, successes/result.seconds)
	t.report(label+": median, p99, ms", "", created.P50, created.P99)
	t.reportTurns(label, result)
	return nil
}

// creators returns so many clients for each server. A success is also recorded under the server's name.
func creators(servers []*apiServer, clients int, r *recorder) []step {
	r.begin()
	var steps []step
	for _, server := range servers {
		create := func(ctx context.Context) error {
			begun := r.now()
			status, err := server.createConfigMap(ctx)
			if status == http.StatusConflict {
				r.finish("refused", begun)
				return nil
			}
			if err != nil {
				return err
			}
			r.finish("created", begun)
			r.finish(server.name, begun)
			return nil
		}
		for range clients {
			steps = append(steps, create)
		}
	}
	return steps
}

// createConfigMap chooses a long random name, because a name that exists would also give 409.
func (s *apiServer) createConfigMap(ctx context.Context) (int, error) {
	content := fmt.Sprintf(`{"metadata": {"name": "%016x"}}`, rand.Uint64())
	status, _, err := s.call(ctx, http.MethodPost, namespacePath+"/configmaps", content)
	return status, err
}

func (s *apiServer) checkCharging(ctx context.Context) error {
	before, err := s.readCharges(ctx)
	if err != nil {
		return err
	}
	if _, err := s.createConfigMap(ctx); err != nil {
		return err
	}
	after, err := s.readCharges(ctx)
	if err == nil && after == before {
		return fmt.Errorf("%s creates ConfigMaps without charging the quota", s.name)
	}
	return err
}

func (s *apiServer) readCharges(ctx context.Context) (int, error) {
	_, body, err := s.call(ctx, http.MethodGet, quotaPath, "")
	if err != nil {
		return 0, err
	}
	var quota struct {
		Status struct{ Used struct{ ConfigMaps string } }
	}
	if err := json.Unmarshal(body, &quota); err != nil {
		return 0, err
	}
	return parseQuantity(quota.Status.Used.ConfigMaps)
}

// parseQuantity reads a count. Kubernetes writes 2000 as "2k".
func parseQuantity(text string) (int, error) {
	return strconv.Atoi(strings.NewReplacer("k", "000", "M", "000000").Replace(text))
}
