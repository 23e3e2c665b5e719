// Floods for benchmarks/incidents. They use the bare stubs, because the client would hide a disconnection by retrying.

package main

import (
	"context"
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

var anySize = grpc.MaxCallRecvMsgSize(math.MaxInt32)

// floodOperation returns the operation that -op names, or nil if it is none of this file.
func floodOperation(s settings) operation {
	switch s.operation {
	case "bare-list":
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			// Each limit differs, so that no response can be shared with another.
			request := prefixRange(s.prefix)
			request.Limit = int64(s.keys + n)
			answer, err := pb.NewKVClient(c.ActiveConnection()).Range(ctx, request, anySize)
			if err == nil && len(answer.Kvs) != s.keys {
				return fmt.Errorf("listed %d keys instead of %d", len(answer.Kvs), s.keys)
			}
			return err
		}
	case "bare-put":
		value := make([]byte, s.valueBytes)
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			return errorOf(pb.NewKVClient(c.ActiveConnection()).Put(ctx, &pb.PutRequest{Key: []byte(s.key(n)), Value: value}))
		}
	case "rewatch":
		return func(ctx context.Context, c *clientv3.Client, n int) error {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			stream, err := openWatch(ctx, c, s.prefix, 1)
			if err != nil {
				return err
			}
			return awaitEvents(stream, s.keys)
		}
	}
	return nil
}

func prefixRange(prefix string) *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte(prefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(prefix))}
}

// openWatch returns a stream with one watch on a prefix, after its creation.
func openWatch(ctx context.Context, c *clientv3.Client, prefix string, revision int64) (pb.Watch_WatchClient, error) {
	stream, err := pb.NewWatchClient(c.ActiveConnection()).Watch(ctx, anySize)
	if err != nil {
		return nil, err
	}
	keys := prefixRange(prefix)
	create := &pb.WatchCreateRequest{Key: keys.Key, RangeEnd: keys.RangeEnd, StartRevision: revision}
	_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}) // Recv has the error
	return stream, errorOf(stream.Recv())
}

func awaitEvents(stream pb.Watch_WatchClient, count int) error {
	for count > 0 {
		response, err := stream.Recv()
		if err != nil {
			return err
		}
		if response.Canceled {
			return fmt.Errorf("the watch was cancelled: %s", response.CancelReason)
		}
		count -= len(response.Events)
	}
	return nil
}

// busyConnection lists on one connection, while puts, renewals and a watch go on there. Their failures count too,
// and the latencies are those of a put and its event.
func busyConnection(s settings, client *clientv3.Client) outcome {
	b := &bystanders{seen: map[string]*suffering{}}
	stream, err := openWatch(context.Background(), client, "/bystander", 0)
	stopOn(err)
	put, renew := b.probe("put", s, client), b.probe("renew", s, client)
	var isOver atomic.Bool
	var waits []time.Duration
	failure := make(chan error)
	go func() {
		var err error
		for ; err == nil && !isOver.Load(); time.Sleep(probeInterval) {
			began := time.Now()
			if err = put(context.Background()); err == nil {
				err = awaitEvents(stream, 1)
			}
			if waits = append(waits, time.Since(began)); err == nil {
				err = renew(context.Background())
			}
		}
		failure <- err
	}()
	s.operation = "bare-list"
	lists := drive(s, []*clientv3.Client{client}, floodOperation(s))
	isOver.Store(true)
	if err := <-failure; err != nil {
		lists.Failed, lists.FirstFail = lists.Failed+1, err.Error()
	}
	result := summarize([][]time.Duration{waits}, time.Duration(lists.Seconds*float64(time.Second)))
	result.Count, result.Rate, result.Failed, result.FirstFail = lists.Count, lists.Rate, lists.Failed, lists.FirstFail
	return result
}

// largeEvents writes -count values, and counts the watchers that do not receive all of them on their first stream.
func largeEvents(s settings, clients []*clientv3.Client) outcome {
	ctx, cancel := context.WithTimeout(context.Background(), fanoutTimeout)
	defer cancel()
	var finished sync.WaitGroup
	var failed atomic.Int64
	var firstFail atomic.Value
	firstFail.Store("")
	for i := 0; i < s.watchers; i++ {
		stream, err := openWatch(ctx, clients[i%len(clients)], s.prefix, 0)
		stopOn(err)
		finished.Add(1)
		go func() {
			defer finished.Done()
			if err := awaitEvents(stream, s.count); err != nil && failed.Add(1) == 1 {
				firstFail.Store(err.Error())
			}
		}()
	}
	start := time.Now()
	for n := 0; n < s.count; n++ {
		stopOn(errorOf(clients[0].Put(ctx, s.key(n), strings.Repeat("v", s.valueBytes))))
	}
	finished.Wait()
	seconds := time.Since(start).Seconds()
	return outcome{Count: s.watchers, Seconds: seconds, Rate: float64(s.watchers) / seconds, Failed: failed.Load(), FirstFail: firstFail.Load().(string)}
}
