// The delay of watch events for one shape of clients, under several kinds of writes.

package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	rareInterval = 30 * time.Millisecond
	rarePutsMin  = 3
	bursts       = 10
)

// audience is s.watchers watches on each connection. They are spread over s.keys keys.
type audience struct {
	settings
	writer    *clientv3.Client
	fanOut    []int // watches of each key
	unseen    sync.WaitGroup
	delays    [][]time.Duration // of each watch
	nextKey   atomic.Int64
	responses atomic.Int64
}

// watchGrid returns an outcome for each kind in s.writes. A value begins with the time of its put.
// Calls is the number of responses.
func watchGrid(s settings) outcome {
	// With few puts, the p99 would only show whether this program has collected garbage during one.
	debug.SetGCPercent(400)
	writing := s
	writing.connections = 1
	if s.writeTo != "" {
		writing.endpoint = s.writeTo
	}
	a := &audience{settings: s, writer: connectNow(writing)[0], fanOut: make([]int, s.keys)}
	a.watch(connectNow(s))
	time.AfterFunc(fanoutTimeout, func() { stopOn(fmt.Errorf("events are missing after %s", fanoutTimeout)) })
	a.putAndWait(0) // the first response of a connection allocates buffers
	result := outcome{Kinds: map[string]outcome{}}
	for _, kind := range strings.Split(s.writes, ",") {
		for i := range a.delays {
			a.delays[i] = a.delays[i][:0]
		}
		runtime.GC()
		time.Sleep(rareInterval)
		a.responses.Store(0)
		start := time.Now()
		a.write(kind, start)
		a.unseen.Wait()
		summary := summarize(a.delays, time.Since(start))
		summary.Calls = int(a.responses.Load())
		result.Kinds[kind] = summary
	}
	return result
}

func (a *audience) watch(clients []*clientv3.Client) {
	var created sync.WaitGroup
	a.delays = make([][]time.Duration, len(clients)*a.watchers)
	created.Add(len(a.delays))
	for i := range a.delays {
		a.fanOut[i%a.keys]++
		go func() {
			for response := range clients[i/a.watchers].Watch(context.Background(), a.key(i), clientv3.WithCreatedNotify()) {
				stopOn(response.Err())
				if response.Created {
					created.Done()
				}
				now := time.Now().UnixNano()
				for _, event := range response.Events {
					a.delays[i] = append(a.delays[i], time.Duration(now-int64(binary.BigEndian.Uint64(event.Kv.Value))))
				}
				a.responses.Add(1)
				a.unseen.Add(-len(response.Events))
			}
		}()
	}
	created.Wait()
}

func (a *audience) write(kind string, start time.Time) {
	var callers sync.WaitGroup
	switch kind {
	case "rare", "consecutive":
		for n := 0; n < rarePutsMin || !a.isOver(start, n); n++ {
			if kind == "rare" {
				a.putAndWait(rareInterval)
			} else {
				a.putAndWait(0)
			}
		}
	case "quiet":
		for range rarePutsMin {
			time.Sleep(time.Second)
			a.putAndWait(0)
		}
	case "burst":
		for range bursts {
			for range a.callers {
				callers.Go(a.put)
			}
			callers.Wait()
			a.unseen.Wait()
		}
	case "random":
		gaps := rand.New(rand.NewSource(1))
		for due := 0.0; due < a.seconds; due += gaps.ExpFloat64() / a.rate {
			time.Sleep(time.Until(start.Add(time.Duration(due * float64(time.Second)))))
			callers.Go(a.put)
		}
	case "full":
		var started atomic.Int64
		for range a.callers {
			callers.Go(func() {
				for started.Add(1) <= int64(a.count) {
					a.put()
				}
			})
		}
	default:
		stopOn(fmt.Errorf("unknown kind of writes: %s", kind))
	}
	callers.Wait()
}

func (a *audience) putAndWait(pause time.Duration) {
	a.put()
	a.unseen.Wait()
	time.Sleep(pause)
}

func (a *audience) put() {
	n := int(a.nextKey.Add(1)) % a.keys
	a.unseen.Add(a.fanOut[n])
	value := make([]byte, 8+a.valueBytes)
	binary.BigEndian.PutUint64(value, uint64(time.Now().UnixNano()))
	_, err := a.writer.Put(context.Background(), a.key(n), string(value))
	stopOn(err)
}
