package kubernetes

import (
	"context"
	"errors"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/apiserver/pkg/storage"
)

// watchesFirst is a store that creates no object while a watch is being opened.
//
// A store opens its watches in the background. RunTestWatchResync gives them 100 ms before it writes. On a busy
// machine that is too short, also for etcd, and a late watch lists an object that it should receive as an event.
type watchesFirst struct {
	storage.Interface
	opening sync.RWMutex
}

func (s *watchesFirst) Watch(ctx context.Context, key string, options storage.ListOptions) (watch.Interface, error) {
	s.opening.RLock()
	defer s.opening.RUnlock()
	opened := make(chan struct{})
	watcher, err := s.Interface.Watch(context.WithValue(ctx, openedKey{}, opened), key, options)
	if err != nil {
		return nil, err
	}
	select {
	case <-opened:
		return watcher, nil
	case <-time.After(wait.ForeverTestTimeout):
		watcher.Stop()
		return nil, errors.New("the server has not opened the watch")
	}
}

func (s *watchesFirst) Create(ctx context.Context, key string, object, out runtime.Object, ttl uint64) error {
	s.opening.Lock()
	defer s.opening.Unlock()
	return s.Interface.Create(ctx, key, object, out, ttl)
}

// openedKey is the context key of a channel that reportingWatcher closes when the server has opened the watch.
type openedKey struct{}

type reportingWatcher struct{ clientv3.Watcher }

func (w reportingWatcher) Watch(ctx context.Context, key string, options ...clientv3.OpOption) clientv3.WatchChan {
	if opened, ok := ctx.Value(openedKey{}).(chan struct{}); ok {
		defer close(opened)
	}
	return w.Watcher.Watch(ctx, key, options...)
}
