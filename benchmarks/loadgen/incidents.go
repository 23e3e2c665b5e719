// Operations for benchmarks/incidents: filling a cluster quickly, and the clients that an incident should not disturb.

package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	probeTimeout  = 30 * time.Second
	hastyTimeout  = 250 * time.Millisecond
	probeInterval = 20 * time.Millisecond
	reportTimeout = 15 * time.Second
)

// fillOperation returns the operation that -op names, or nil if it is none of this file or storms.go.
func fillOperation(s settings) operation {
	switch s.operation {
	case "batch":
		value, drawn := strings.Repeat("v", s.valueBytes), s.randomKey()
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			puts := make([]clientv3.Op, min(s.batch, s.keys))
			for i := range puts {
				puts[i] = clientv3.OpPut(drawn(n*len(puts)+i), value, clientv3.WithLease(clientv3.LeaseID(s.lease)))
			}
			_, err := c.Txn(ctx).Then(puts...).Commit()
			return err
		}
	case "grant":
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			_, err := c.Grant(ctx, s.ttl)
			return err
		}
	case "role":
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			if _, err := c.RoleAdd(ctx, s.key(n)); err != nil {
				return err
			}
			_, err := c.RoleGrantPermission(ctx, s.key(n), s.key(n), "", clientv3.PermissionType(clientv3.PermReadWrite))
			return err
		}
	case "user":
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			_, err := c.UserAddWithOptions(ctx, s.key(n), "", &clientv3.UserAddOptions{NoPassword: true})
			return err
		}
	}
	return stormOperation(s)
}

// suffering is the worst that the probes of one kind have seen since the last report.
type suffering struct {
	Wait      float64 `json:"wait_ms"` // the longest call
	Gap       float64 `json:"gap_ms"`  // the longest time between two successes of one probe
	Failed    int     `json:"failed"`
	FirstFail string  `json:"first_failure,omitempty"`
	Lost      int     `json:"lost"` // leases
}

// bystanders are probes, each of which repeats one call.
type bystanders struct {
	sync.Mutex
	seen      map[string]*suffering
	succeeded []*atomic.Int64 // for each probe: when its last successful call began
}

// standBy runs the probes at each endpoint. It prints a report when all have succeeded once, and one for each line of
// its input. It ends with its input.
func standBy(s settings) {
	b := &bystanders{seen: map[string]*suffering{}}
	endpoints := strings.Split(s.endpoint, ",")
	for _, s.endpoint = range endpoints {
		clients := connect(s)
		holdWatchers(s, clients[0], s.watchers/len(endpoints))
		for _, kind := range strings.Split(s.probes, ",") {
			count, interval := 1, probeInterval
			if kind == "renew" && s.renewers > 0 {
				count, interval = max(1, s.renewers/len(endpoints)), time.Duration(s.ttl)*time.Second*3/10
			}
			for i := 0; i < count; i++ {
				succeeded := &atomic.Int64{}
				b.succeeded = append(b.succeeded, succeeded)
				go b.repeat(kind, s, clients[i%len(clients)], interval*time.Duration(i)/time.Duration(count), interval, succeeded)
			}
		}
	}
	b.report(time.Time{})
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		b.report(time.Now())
	}
}

func holdWatchers(s settings, client *clientv3.Client, count int) {
	for n := 0; n < count; n++ {
		events := client.Watch(context.Background(), s.key(n), clientv3.WithCreatedNotify())
		created := <-events
		stopOn(created.Err())
		go func() {
			for range events {
			}
		}()
	}
}

// report waits until each probe has had a success that began after `since`, so that calls in progress count.
func (b *bystanders) report(since time.Time) {
	deadline, stuck := time.Now().Add(reportTimeout), 0
	for _, succeeded := range b.succeeded {
		isStuck := func() bool { return succeeded.Load() == 0 || time.Unix(0, succeeded.Load()).Before(since) }
		for isStuck() && time.Now().Before(deadline) {
			time.Sleep(time.Millisecond)
		}
		if isStuck() {
			stuck++
		}
	}
	b.Lock()
	defer b.Unlock()
	line, err := json.Marshal(map[string]any{"probes": b.seen, "stuck": stuck, "timeout_ms": reportTimeout.Milliseconds()})
	stopOn(err)
	fmt.Println(string(line))
	for kind := range b.seen {
		b.seen[kind] = &suffering{}
	}
}

func (b *bystanders) record(kind string, change func(*suffering)) {
	b.Lock()
	defer b.Unlock()
	if b.seen[kind] == nil {
		b.seen[kind] = &suffering{}
	}
	change(b.seen[kind])
}

func (b *bystanders) repeat(kind string, s settings, client *clientv3.Client, delay, interval time.Duration, succeeded *atomic.Int64) {
	time.Sleep(delay)
	call := b.probe(kind, s, client)
	for last := time.Now(); ; time.Sleep(interval) {
		ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
		began := time.Now()
		err := call(ctx)
		ended := time.Now()
		cancel()
		b.record(kind, func(seen *suffering) {
			seen.Wait = max(seen.Wait, ended.Sub(began).Seconds()*1000)
			seen.Gap = max(seen.Gap, ended.Sub(last).Seconds()*1000)
			if err != nil {
				if seen.Failed++; seen.Failed == 1 {
					seen.FirstFail = err.Error()
				}
			}
		})
		if err == nil {
			last = ended
			succeeded.Store(began.UnixNano())
		}
	}
}

// probe returns the call of a kind. Calls use the bare stubs, because the client would hide failures by retrying.
func (b *bystanders) probe(kind string, s settings, client *clientv3.Client) func(context.Context) error {
	kv, leases := pb.NewKVClient(client.ActiveConnection()), pb.NewLeaseClient(client.ActiveConnection())
	key := []byte("/bystander")
	grant := func(ttl int64) int64 {
		granted, err := client.Grant(context.Background(), ttl)
		stopOn(err)
		return int64(granted.ID)
	}
	switch kind {
	case "livez":
		return livez("http://" + s.endpoint + "/livez")
	case "read":
		return func(ctx context.Context) error {
			return errorOf(kv.Range(ctx, &pb.RangeRequest{Key: key, Serializable: true}))
		}
	case "get":
		return func(ctx context.Context) error { return errorOf(kv.Range(ctx, &pb.RangeRequest{Key: key})) }
	case "list":
		return func(ctx context.Context) error { return errorOf(kv.Range(ctx, prefixRange(s.prefix))) }
	case "put":
		return func(ctx context.Context) error { return errorOf(kv.Put(ctx, &pb.PutRequest{Key: key})) }
	case "hasty_put":
		return func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, hastyTimeout)
			defer cancel()
			return errorOf(kv.Put(ctx, &pb.PutRequest{Key: key}))
		}
	case "grant":
		return func(ctx context.Context) error {
			return errorOf(leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: leaseSeconds}))
		}
	case "ttl":
		request := &pb.LeaseTimeToLiveRequest{ID: grant(leaseSeconds)}
		return func(ctx context.Context) error { return errorOf(leases.LeaseTimeToLive(ctx, request)) }
	case "renew":
		return renewal(leases, grant(s.ttl), sync.OnceFunc(func() {
			b.record(kind, func(seen *suffering) { seen.Lost++ })
		}))
	}
	stopOn(fmt.Errorf("unknown probe %q", kind))
	return nil
}

func errorOf(_ any, err error) error { return err }

func livez(url string) func(context.Context) error {
	direct := &http.Client{Transport: &http.Transport{}, Timeout: probeTimeout}
	return func(context.Context) error {
		response, err := direct.Get(url)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		if response.StatusCode != http.StatusOK {
			return fmt.Errorf("%s: %s", url, response.Status)
		}
		return errorOf(io.Copy(io.Discard, response.Body))
	}
}

// renewal returns a call that renews a lease on a stream of its own, and opens a new stream after a failure.
func renewal(leases pb.LeaseClient, id int64, onLost func()) func(context.Context) error {
	var stream pb.Lease_LeaseKeepAliveClient
	return func(context.Context) (err error) {
		if stream == nil {
			if stream, err = leases.LeaseKeepAlive(context.Background()); err != nil {
				return err
			}
		}
		_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: id}) // Recv returns the reason of a failure
		response, err := stream.Recv()
		if err != nil {
			stream = nil
		} else if response.TTL <= 0 {
			onLost()
		}
		return err
	}
}
