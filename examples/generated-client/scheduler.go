// A job scheduler on a generated client. Copy this file; main.go is only a demo.
//
// Several copies run, and one leads. The leader moves each job from NAME/queue/ to NAME/assigned/,
// exactly once. docs/use/three-members.md explains the settings and the retry rules.

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"math"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	_ "google.golang.org/grpc/health" // Without this import, gRPC skips the health check.
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"
)

// Longer than an election among the members.
const callTimeout = 3 * time.Second

// A long list would not arrive within one deadline.
const pageKeys = 100

var (
	// Calls go in turn to the members that serve, and wait while none does.
	serviceConfig = `{
		"loadBalancingConfig": [{"round_robin": {}}],
		"healthCheckConfig": {"serviceName": ""},
		"methodConfig": [{"name": [{}], "waitForReady": true}]
	}`

	needsLogin = regexp.MustCompile("invalid auth token|user name is empty|revision of auth store is old")
	refused    = regexp.MustCompile("permission denied|authentication failed")
	temporary  = []codes.Code{codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Internal, codes.Unknown}

	errTermOver  = errors.New("the term is over")
	errNoRenewal = fmt.Errorf("%w: no renewal was answered in time", errTermOver)
)

type Scheduler struct {
	*Client
	// The prefix of all keys.
	Name string
	// A leader that crashes is replaced after this time.
	TTLSeconds int64
	// Decide returns a job's assignment. It may be called again for the same job, so it must have no effect.
	Decide func(job *mvccpb.KeyValue, token int64) []byte
}

// Run takes part in the election until ctx ends, or until an error that no retry can cure.
func (s *Scheduler) Run(ctx context.Context) error {
	for {
		asked := time.Now()
		// A repeated grant may leave an unused lease behind, which expires.
		lease, err := call(ctx, s.Client, s.leases.LeaseGrant, &pb.LeaseGrantRequest{TTL: s.TTLSeconds}, callTimeout)
		if err != nil {
			return err
		}

		term, endTerm := context.WithCancelCause(ctx)
		go func() { endTerm(s.keepAlive(term, lease, asked)) }()
		err = s.lead(term, lease)
		endTerm(err)
		log.Print("not leading: ", err)
		s.revoke(lease.ID)
		if !errors.Is(err, errTermOver) {
			return err
		}
	}
}

// keepAlive renews the lease three times per TTL, and returns as soon as the lease may have ended.
// It counts from each request, not from its reply, so it gives up before the server does.
func (s *Scheduler) keepAlive(ctx context.Context, lease *pb.LeaseGrantResponse, asked time.Time) error {
	ttl := time.Duration(lease.TTL) * time.Second
	for {
		sleep(ctx, time.Until(asked.Add(ttl/3)))
		alive, cancel := context.WithDeadlineCause(ctx, asked.Add(ttl), errNoRenewal)
		asked = time.Now()
		reply, err := call(alive, s.Client, s.renew, &pb.LeaseKeepAliveRequest{ID: lease.ID}, callTimeout)
		cancel()
		if err != nil {
			return err
		}
		if reply.TTL <= 0 {
			return fmt.Errorf("%w: the lease has ended", errTermOver)
		}
	}
}

// renew uses a stream for one renewal only, so that a renewal has a deadline like any other call.
func (s *Scheduler) renew(ctx context.Context, request *pb.LeaseKeepAliveRequest, _ ...grpc.CallOption) (*pb.LeaseKeepAliveResponse, error) {
	stream, err := s.leases.LeaseKeepAlive(ctx)
	if err != nil {
		return nil, err
	}
	_ = stream.Send(request) // If Send fails, Recv returns the reason.
	return stream.Recv()
}

// revoke lets the next candidate lead at once.
func (s *Scheduler) revoke(lease int64) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	_, err := call(ctx, s.Client, s.leases.LeaseRevoke, &pb.LeaseRevokeRequest{ID: lease}, callTimeout)
	if err != nil && status.Code(err) != codes.NotFound {
		log.Print("leaving the lease to expire: ", err)
	}
}

// lead waits until this copy is elected, and then assigns jobs until the term is over.
func (s *Scheduler) lead(ctx context.Context, lease *pb.LeaseGrantResponse) error {
	// Without a deadline, a candidate on a stuck member would never learn that it has won.
	campaign := &v3electionpb.CampaignRequest{Name: []byte(s.Name + "/leader"), Lease: lease.ID}
	elected, err := call(ctx, s.Client, s.election.Campaign, campaign, time.Duration(lease.TTL)*time.Second)
	if err != nil {
		return err
	}
	log.Print("leading with token ", elected.Leader.Rev)
	return s.follow(ctx, s.Name+"/queue", func(job *mvccpb.KeyValue) error { return s.assign(ctx, elected.Leader, job) })
}

// assign is safe to repeat, because the first attempt that succeeds takes the job from the queue.
func (s *Scheduler) assign(ctx context.Context, leader *v3electionpb.LeaderKey, job *mvccpb.KeyValue) error {
	assigned := s.Name + "/assigned/" + strings.TrimPrefix(string(job.Key), s.Name+"/queue/")
	put := &pb.PutRequest{Key: []byte(assigned), Value: s.Decide(job, leader.Rev)}
	// If the job has been edited, the edit has its own event.
	unchanged := &pb.Compare_ModRevision{ModRevision: job.ModRevision}
	move := &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: job.Key, Target: pb.Compare_MOD, TargetUnion: unchanged}},
		Success: []*pb.RequestOp{
			{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: job.Key}}},
			{Request: &pb.RequestOp_RequestPut{RequestPut: put}},
		},
	}
	// The fence. A process can pause after any check of its own, so the store must check who leads.
	fenced := &pb.TxnRequest{
		Compare: []*pb.Compare{createdAt(leader.Key, leader.Rev)},
		Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: move}}},
	}
	reply, err := call(ctx, s.Client, s.kv.Txn, fenced, callTimeout)
	if err == nil && !reply.Succeeded {
		return fmt.Errorf("%w: the fence has refused a write", errTermOver)
	}
	return err
}

// createdAt is true if the key was created at this revision. A missing key has revision 0.
func createdAt(key []byte, revision int64) *pb.Compare {
	return &pb.Compare{Key: key, Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{CreateRevision: revision}}
}

// Client chooses members, logs in and retries. It knows nothing about jobs.
type Client struct {
	kv             pb.KVClient
	watches        pb.WatchClient
	leases         pb.LeaseClient
	auth           pb.AuthClient
	election       v3electionpb.ElectionClient
	user, password string
	token          atomic.Pointer[string]
}

// Connect takes the members' addresses with commas between them, or one name for all, such as
// dns:///stele:2379. Without a user, the client does not log in.
func Connect(endpoints, user, password string) (*Client, error) {
	target := strings.ReplaceAll(endpoints, "http://", "")
	members := manual.NewBuilderWithScheme("members")
	if strings.Contains(target, ",") {
		var addresses []resolver.Address
		for address := range strings.SplitSeq(target, ",") {
			addresses = append(addresses, resolver.Address{Addr: address, ServerName: address})
		}
		members.InitialState(resolver.State{Addresses: addresses})
		target = "members:///"
	}

	reconnects := backoff.DefaultConfig
	reconnects.MaxDelay = 3 * time.Second
	conn, err := grpc.NewClient(target,
		grpc.WithResolvers(members),
		grpc.WithTransportCredentials(insecure.NewCredentials()), // For TLS, use credentials.NewTLS.
		grpc.WithDefaultServiceConfig(serviceConfig),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 2 * time.Second}),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnects, MinConnectTimeout: 20 * time.Second}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)),
	)
	if err != nil {
		return nil, err
	}
	return &Client{
		kv: pb.NewKVClient(conn), watches: pb.NewWatchClient(conn), leases: pb.NewLeaseClient(conn),
		auth: pb.NewAuthClient(conn), election: v3electionpb.NewElectionClient(conn), user: user, password: password,
	}, nil
}

// follow passes each key below folder/ to handle, and then each key that is put. A key may come twice.
func (c *Client) follow(ctx context.Context, folder string, handle func(*mvccpb.KeyValue) error) error {
	key, end := []byte(folder+"/"), []byte(folder+"0") // "0" is the byte after "/".
	for {
		revision, err := c.listKeys(ctx, key, end, handle)
		if err != nil {
			return err
		}

		create := &pb.WatchCreateRequest{Key: key, RangeEnd: end, StartRevision: revision + 1}
		if err := c.retry(ctx, "Watch", func(ctx context.Context) error { return c.watch(ctx, create, handle) }); err != nil {
			return err
		}
		log.Print("listing again after a compaction")
	}
}

// listKeys returns the revision of the first page. Keys that are newer are left to a watch, so the list ends.
func (c *Client) listKeys(ctx context.Context, key, end []byte, handle func(*mvccpb.KeyValue) error) (revision int64, err error) {
	for {
		request := &pb.RangeRequest{Key: key, RangeEnd: end, Limit: pageKeys, MaxModRevision: revision}
		page, err := call(ctx, c, c.kv.Range, request, callTimeout)
		if err != nil {
			return 0, err
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		for _, kv := range page.Kvs {
			if err := handle(kv); err != nil {
				return 0, err
			}
			key = slices.Concat(kv.Key, []byte{0})
		}
		if !page.More {
			return revision, nil
		}
	}
}

// watch advances create.StartRevision, so that the next attempt resumes. It returns nil after a compaction.
func (c *Client) watch(ctx context.Context, create *pb.WatchCreateRequest, handle func(*mvccpb.KeyValue) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.watches.Watch(ctx)
	if err != nil {
		return err
	}
	_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})

	for {
		response, err := stream.Recv()
		switch {
		case err != nil:
			return err
		case response.CompactRevision != 0:
			return nil
		case response.Canceled: // An expired token is reported here, and not as a status.
			return status.Error(codes.Aborted, response.CancelReason)
		}
		// A response can have many events.
		for _, event := range response.Events {
			if event.Type == mvccpb.Event_PUT {
				if err := handle(event.Kv); err != nil {
					return err
				}
			}
			create.StartRevision = event.Kv.ModRevision + 1
		}
	}
}

// call repeats a request until it is answered, so the request must be safe to repeat.
func call[Q, R any](ctx context.Context, c *Client, method func(context.Context, Q, ...grpc.CallOption) (R, error), request Q, timeout time.Duration) (reply R, err error) {
	err = c.retry(ctx, fmt.Sprintf("%T", request), func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		reply, err = method(ctx, request)
		return err
	})
	return reply, err
}

func (c *Client) retry(ctx context.Context, name string, attempt func(context.Context) error) error {
	for ctx.Err() == nil {
		headers, err := c.logIn(ctx)
		if err == nil {
			err = attempt(metadata.NewOutgoingContext(ctx, headers))
		}
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			break
		}
		if !c.mayRetry(err) {
			return err
		}
		log.Printf("retrying %s: %v", name, err)
		sleep(ctx, 200*time.Millisecond)
	}
	return context.Cause(ctx)
}

// mayRetry has the retry rules. Texts come first, because Campaign gives most errors the code Unknown.
func (c *Client) mayRetry(err error) bool {
	failure, isStatus := status.FromError(err)
	switch {
	case !isStatus:
		return err == io.EOF
	case needsLogin.MatchString(failure.Message()):
		c.token.Store(nil)
		return c.user != ""
	case refused.MatchString(failure.Message()):
		return false
	}
	return slices.Contains(temporary, failure.Code())
}

// logIn gets a token if one is needed, and returns the metadata for a call.
func (c *Client) logIn(ctx context.Context) (metadata.MD, error) {
	// With hasleader, a member that is cut off ends the call instead of leaving it silent.
	headers := metadata.Pairs("hasleader", "true")
	if c.user == "" {
		return headers, nil
	}
	token := c.token.Load()
	if token == nil {
		ctx, cancel := context.WithTimeout(metadata.NewOutgoingContext(ctx, headers), callTimeout)
		defer cancel()
		reply, err := c.auth.Authenticate(ctx, &pb.AuthenticateRequest{Name: c.user, Password: c.password})
		if err != nil {
			return nil, err
		}
		token = &reply.Token
		c.token.Store(token)
	}
	return metadata.Join(headers, metadata.Pairs("token", *token)), nil
}

func sleep(ctx context.Context, duration time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
}
