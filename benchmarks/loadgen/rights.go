// Watchers that lose their permission, and a client that measures what this costs the others. Both print samples like
// the clients of sessions.go.

package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"
)

const (
	readPause    = 2 * time.Millisecond
	sampleWindow = 250 * time.Millisecond
)

// holdWatches opens s.count streams with s.watchers watches each, all on different keys. The streams take turns at the
// connections, and at the users user0, user1 and so on, of which there are s.callers. An ended stream is not reopened.
func holdWatches(s settings) {
	clients := connectNow(s)
	tokens := make([]string, s.callers)
	for n := range tokens {
		response, err := clients[0].Authenticate(context.Background(), fmt.Sprint("user", n), "pw")
		stopOn(err)
		tokens[n] = response.Token
	}
	var created sync.WaitGroup
	for first, client := range clients {
		created.Go(func() {
			for n := first; n < s.count; n += len(clients) {
				holdStream(s, client, tokens[n%len(tokens)], n*s.watchers)
			}
		})
	}
	created.Wait()
	awaitEndOfInput()
}

func holdStream(s settings, client *clientv3.Client, token string, firstKey int) {
	ctx := metadata.AppendToOutgoingContext(context.Background(), "token", token)
	stream, err := pb.NewWatchClient(client.ActiveConnection()).Watch(ctx)
	stopOn(err)
	go func() {
		for n := range s.watchers {
			key := fmt.Sprint(s.prefix, firstKey+n, "/")
			create := &pb.WatchCreateRequest{Key: []byte(key), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(key))}
			stopOn(stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
		}
	}()
	for range s.watchers {
		response, err := stream.Recv()
		stopOn(err)
		if response.Canceled {
			stopOn(fmt.Errorf("a watch was refused: %s", response.CancelReason))
		}
	}
}

// probeReads reads a key again and again, and prints the slowest read of each short period.
func probeReads(s settings) {
	s.connections = 1
	client := connectNow(s)[0]
	go func() {
		for {
			var slowest time.Duration
			var slowestAt time.Time
			for start := time.Now(); time.Since(start) < sampleWindow; time.Sleep(readPause) {
				began := time.Now()
				stopOn(errorOf(client.Get(context.Background(), "/probe")))
				if took := time.Since(began); took > slowest {
					slowest, slowestAt = took, began
				}
			}
			fmt.Printf("[\"read\", %d, %f]\n", slowestAt.UnixNano(), slowest.Seconds()*1000)
		}
	}()
	awaitEndOfInput()
}
