// Watches that resume together, as after a member's restart.

package main

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// resumeWatches watches each key below s.prefix, and waits for the one event that it has missed. All keys must have
// been put twice, in two rounds. s.resume says whether the watches are of "keys" or "prefixes", and whether they start
// at "equal" or "different" revisions.
func resumeWatches(s settings, clients []*clientv3.Client) outcome {
	ctx, cancel := context.WithTimeout(context.Background(), fanoutTimeout)
	defer cancel()
	listed, err := clients[0].Get(ctx, s.prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	stopOn(err)
	var lastCreation int64
	for _, kv := range listed.Kvs {
		lastCreation = max(lastCreation, kv.CreateRevision)
	}
	result := measure(s, func() outcome {
		start := time.Now()
		var served sync.WaitGroup
		for n, kv := range listed.Kvs {
			options := []clientv3.OpOption{clientv3.WithRev(kv.CreateRevision + 1)}
			if strings.Contains(s.resume, "equal") {
				options[0] = clientv3.WithRev(lastCreation + 1)
			}
			if strings.Contains(s.resume, "prefixes") {
				options = append(options, clientv3.WithPrefix())
			}
			served.Go(func() {
				response := <-clients[n%len(clients)].Watch(ctx, string(kv.Key), options...)
				if len(response.Events) != 1 || response.Events[0].Kv.ModRevision != kv.ModRevision {
					stopOn(fmt.Errorf("the watch of %s got %v: %v", kv.Key, response.Events, response.Err()))
				}
			})
		}
		served.Wait()
		return outcome{Count: len(listed.Kvs), Began: start.UnixNano(), Seconds: time.Since(start).Seconds()}
	})
	result.ServerUsed = serverSeconds(s) - result.ServerCPU // before the watches end
	return result
}
