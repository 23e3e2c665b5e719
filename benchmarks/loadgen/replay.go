// The load of a large Kubernetes cluster, for benchmarks/control_plane. -keys is the number of nodes.

package main

import (
	"context"
	"fmt"
	"math/rand"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
)

const (
	referenceNodes = 5000
	compactions    = 4                // in a run, at equal intervals
	writesTimeout  = 30 * time.Second // after the end of the schedule
	eventsTimeout  = 30 * time.Second // after the last write
)

// resource is a kind of object, of which there is one for each node.
type resource struct {
	prefix             string
	bytesMin, bytesMax int
	writesPerSecond    int // with referenceNodes
}

// Together, 535 writes and 1.7 MB a second.
var resources = []resource{
	{nodeLeasePrefix, 500, 500, 500},
	{"/registry/minions/", 55_000, 55_000, 23},
	{"/registry/pods/default/", 10_000, 20_000, 12},
}

var objectBytes = func() []byte {
	data := make([]byte, 55_000)
	rand.New(rand.NewSource(1)).Read(data)
	return data
}()

func (r resource) object(n int) (key string, value []byte) {
	return fmt.Sprintf("%s%08d", r.prefix, n), objectBytes[:r.bytesMin+n*7919%(r.bytesMax-r.bytesMin+1)]
}

type replayOutcome struct {
	Missed        int64   `json:"missed_events"`
	RelistSeconds float64 `json:"relist_s"`
	Failed        int     `json:"failed_maintenance"` // compactions and the relist
}

// populate creates the objects for a replay.
func populate(s settings) outcome {
	s.count = s.keys * len(resources)
	return drive(s, connectNow(s), func(ctx context.Context, c *clientv3.Client, n int) error {
		key, value := resources[n%len(resources)].object(n / len(resources))
		return errorOf(c.Put(ctx, key, string(value)))
	})
}

// replayed is a resource during a replay. Like an API server beside each member, it has a connection and a watcher for each.
type replayed struct {
	resource
	clients                   []*clientv3.Client
	revisions                 sync.Map
	started, written, watched atomic.Int64
}

// replay updates the objects on a fixed schedule. Meanwhile it compacts, and lists all objects once.
func replay(s settings) outcome {
	var all, schedule []*replayed
	for _, kind := range resources {
		r := follow(s, kind)
		all = append(all, r)
		for range kind.writesPerSecond {
			schedule = append(schedule, r)
		}
	}
	rand.New(rand.NewSource(1)).Shuffle(len(schedule), func(i, j int) { schedule[i], schedule[j] = schedule[j], schedule[i] })
	duration := time.Duration(s.seconds * float64(time.Second))
	s.rate = float64(len(schedule)*s.keys) / referenceNodes
	s.count, s.seconds = int(s.rate*s.seconds), 0 // writes that are late still count
	return measure(s, func() outcome {
		var extra replayOutcome
		errors := make(chan error)
		go func() { errors <- compactRegularly(all[0].clients[0], duration/(compactions+1)) }()
		go func() {
			time.Sleep(duration / 2)
			began := time.Now()
			err := relist(s, all)
			extra.RelistSeconds = time.Since(began).Seconds()
			errors <- err
		}()
		lastStart := time.Now().Add(duration + writesTimeout)
		result := drive(s, all[0].clients, func(ctx context.Context, _ *clientv3.Client, n int) error {
			if time.Now().After(lastStart) {
				return fmt.Errorf("writes were still waiting %s after the end of the schedule", writesTimeout)
			}
			return schedule[n%len(schedule)].update(ctx, s.keys)
		})
		for range 2 {
			if err := <-errors; err != nil {
				extra.Failed++
				result.FirstFail += " " + err.Error()
			}
		}
		deadline := time.Now().Add(eventsTimeout)
		for _, r := range all {
			for r.missed() > 0 && time.Now().Before(deadline) {
				time.Sleep(time.Millisecond)
			}
			extra.Missed += r.missed()
		}
		result.Replay = &extra
		return result
	})
}

// follow connects to each member, reads the revisions of the objects, and starts the watchers.
func follow(s settings, kind resource) *replayed {
	r, ctx := &replayed{resource: kind}, clientv3.WithRequireLeader(context.Background())
	s.connections = 1
	for _, s.endpoint = range strings.Split(s.endpoint, ",") {
		client := connectNow(s)[0]
		r.clients = append(r.clients, client)
		known, err := client.Get(ctx, r.prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
		stopOn(err)
		stopOn(s.checkListed(len(known.Kvs)))
		seen := map[string]int64{}
		for _, each := range known.Kvs {
			seen[string(each.Key)] = each.ModRevision
			r.revisions.Store(string(each.Key), each.ModRevision)
		}
		responses := client.Watch(ctx, r.prefix, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithProgressNotify(), clientv3.WithCreatedNotify())
		created := <-responses
		stopOn(created.Err())
		go r.countEvents(responses, seen)
	}
	return r
}

// countEvents counts the events whose previous value is the last one that this watcher has seen.
func (r *replayed) countEvents(responses clientv3.WatchChan, seen map[string]int64) {
	for response := range responses {
		for _, event := range response.Events {
			key := string(event.Kv.Key)
			if event.PrevKv != nil && event.PrevKv.ModRevision == seen[key] {
				r.watched.Add(1)
			}
			seen[key] = event.Kv.ModRevision
		}
	}
}

func (r *replayed) missed() int64 {
	return max(0, r.written.Load()*int64(len(r.clients))-r.watched.Load())
}

// update writes the next object. After a conflict, it tries again with the current revision, as an API server does.
func (r *replayed) update(ctx context.Context, objects int) error {
	n := int(r.started.Add(1))
	client := kubernetes.Client{Client: r.clients[n%len(r.clients)]}
	key, value := r.object(n * 1_000_003 % objects) // a prime, so that each object has its turn
	known, _ := r.revisions.Load(key)
	for revision := known.(int64); ; {
		answer, err := client.OptimisticPut(ctx, key, value, revision, kubernetes.PutOptions{GetOnFailure: true})
		switch {
		case err != nil:
			return err
		case answer.Succeeded:
			r.revisions.Store(key, answer.Revision)
			r.written.Add(1)
			return nil
		case answer.KV == nil:
			return fmt.Errorf("%s is missing", key)
		}
		revision = answer.KV.ModRevision
	}
}

// compactRegularly compacts, after each interval, to the revision at its start.
func compactRegularly(client *clientv3.Client, interval time.Duration) error {
	for range compactions {
		start, err := client.Get(context.Background(), "compact_rev_key")
		if err != nil {
			return err
		}
		time.Sleep(interval)
		if _, err := client.Compact(context.Background(), start.Header.Revision); err != nil {
			return err
		}
	}
	return nil
}

// relist reads all objects from one member, in pages, like an API server that starts.
func relist(s settings, all []*replayed) error {
	for _, r := range all {
		s.prefix = r.prefix
		if err := pagedList(s, nil)(context.Background(), r.clients[0], 0); err != nil {
			return err
		}
	}
	return nil
}
