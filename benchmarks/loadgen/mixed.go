// The mixed load of an application: gets, guarded updates, pages of a list and leases.
package main

import (
	"context"
	"fmt"
	"math/rand"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	mixedPageKeys = 100
	// The order of the kinds repeats after this many hundreds of calls. It is a prime, so that each key meets each kind.
	mixedHundreds = 101
)

// callKind is one kind of call in the mixed load, and its latencies.
type callKind struct {
	name      string
	percent   int
	call      operation
	lock      sync.Mutex
	latencies []time.Duration
}

// mixedLoad makes the calls in a random order that is the same in every run. Its outcome also has one for each kind.
func mixedLoad(s settings, clients []*clientv3.Client) outcome {
	kinds := mixedKinds(s)
	var order []*callKind
	for _, kind := range kinds {
		for range kind.percent * mixedHundreds {
			order = append(order, kind)
		}
	}
	rand.New(rand.NewSource(2)).Shuffle(len(order), func(i, j int) { order[i], order[j] = order[j], order[i] })
	result := drive(s, clients, func(ctx context.Context, c *clientv3.Client, n int) error {
		kind, began := order[n%len(order)], time.Now()
		err := kind.call(ctx, c, n)
		took := time.Since(began)
		kind.lock.Lock()
		defer kind.lock.Unlock()
		kind.latencies = append(kind.latencies, took)
		return err
	})
	result.Kinds = map[string]outcome{}
	for _, kind := range kinds {
		result.Kinds[kind.name] = summarize([][]time.Duration{kind.latencies}, time.Duration(result.Seconds*float64(time.Second)))
	}
	return result
}

func mixedKinds(s settings) []*callKind {
	key, value, end := s.randomKey(), strings.Repeat("v", s.valueBytes), clientv3.GetPrefixRangeEnd(s.prefix)
	get := func(ctx context.Context, c *clientv3.Client, n int) error {
		_, err := c.Get(ctx, key(n))
		return err
	}
	update := func(ctx context.Context, c *clientv3.Client, n int) error {
		k := key(n)
		read, err := c.Get(ctx, k)
		if err != nil {
			return err
		}
		if len(read.Kvs) == 0 {
			return fmt.Errorf("%s does not exist", k)
		}
		unchanged := clientv3.Compare(clientv3.ModRevision(k), "=", read.Kvs[0].ModRevision)
		_, err = c.Txn(ctx).If(unchanged).Then(clientv3.OpPut(k, value)).Else(clientv3.OpGet(k)).Commit()
		return err
	}
	page := func(ctx context.Context, c *clientv3.Client, n int) error {
		read, err := c.Get(ctx, key(n), clientv3.WithRange(end), clientv3.WithLimit(mixedPageKeys))
		if err == nil && int64(len(read.Kvs)) != min(read.Count, mixedPageKeys) {
			return fmt.Errorf("a page has %d of %d keys", len(read.Kvs), read.Count)
		}
		return err
	}
	lease := func(ctx context.Context, c *clientv3.Client, n int) error {
		granted, err := c.Grant(ctx, leaseSeconds)
		if err == nil {
			_, err = c.Revoke(ctx, granted.ID)
		}
		return err
	}
	return []*callKind{
		{name: "get", percent: 55, call: get},
		{name: "update", percent: 35, call: update},
		{name: "page", percent: 8, call: page},
		{name: "lease", percent: 2, call: lease},
	}
}
