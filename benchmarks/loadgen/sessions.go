// Clients that hold leases and locks beside a load or a stall. They print a line of JSON for each thing that happens to
// them, the first when they are ready, and end with their input.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func printSample(kind string, began time.Time) {
	fmt.Printf("[%q, %d, %f]\n", kind, began.UnixNano(), time.Since(began).Seconds()*1000)
}

func awaitEndOfInput() {
	printSample("ready", time.Now())
	stopOn(errorOf(io.Copy(io.Discard, os.Stdin)))
}

func newSession(s settings, client *clientv3.Client) *concurrency.Session {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(int(s.ttl)))
	stopOn(err)
	return session
}

// holdSessions keeps a lease alive on each connection, and reports each one that its client gives up.
func holdSessions(s settings) {
	for _, client := range connectNow(s) {
		session := newSession(s, client)
		go func() {
			<-session.Done()
			printSample("lost", time.Now())
		}()
	}
	awaitEndOfInput()
}

// probeWatches times the hand-overs of a lock between two clients, and the progress requests of a third.
func probeWatches(s settings) {
	s.connections = 3
	clients := connectNow(s)
	name := fmt.Sprint("/probe/lock-", os.Getpid()) // an earlier run still holds its lock
	holder := concurrency.NewMutex(newSession(s, clients[0]), name)
	waiter := concurrency.NewMutex(newSession(s, clients[1]), name)
	go handOver(holder, waiter)
	go requestProgress(clients[2])
	awaitEndOfInput()
}

func handOver(holder, waiter *concurrency.Mutex) {
	ctx := context.Background()
	stopOn(holder.Lock(ctx))
	for locked := make(chan error); ; holder, waiter = waiter, holder {
		go func() { locked <- waiter.Lock(ctx) }()
		time.Sleep(2 * probeInterval)
		began := time.Now()
		stopOn(holder.Unlock(ctx))
		stopOn(<-locked)
		printSample("lock", began)
	}
}

func requestProgress(client *clientv3.Client) {
	ctx := context.Background()
	responses := client.Watch(ctx, "/probe/progress", clientv3.WithCreatedNotify())
	<-responses
	// etcd ignores progress requests until the store has reached the watch's first revision.
	stopOn(errorOf(client.Put(ctx, "/probe/other", "")))
	for ; ; time.Sleep(probeInterval) {
		began := time.Now()
		stopOn(client.RequestProgress(ctx))
		<-responses
		printSample("progress", began)
	}
}
