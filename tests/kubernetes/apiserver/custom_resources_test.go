// Package apiserver runs API servers of Kubernetes on an etcd cluster whose members are killed in turn by the caller.
package apiserver

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	apiextensionsv1 "k8s.io/apiextensions-api/pkg/apis/apiextensions/v1"
	"k8s.io/apiextensions-apiserver/test/integration/fixtures"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
	watchtools "k8s.io/client-go/tools/watch"
)

const (
	objects    = 2000
	patches    = 4 // of each object
	writers    = 20
	watchers   = 10
	lastObject = "last"
	timeout    = time.Minute // for a call with all its repetitions
)

// change is a watch event of an object, which counts its patches.
type change struct {
	kind  watch.EventType
	count int64
}

type event struct {
	change
	name     string
	revision int64
}

type resource = dynamic.ResourceInterface

// TestCustomResources checks that API servers lose no write and no watch event, and that none happens twice.
func TestCustomResources(t *testing.T) {
	definition := fixtures.NewNoxuV1CustomResourceDefinition(apiextensionsv1.ClusterScoped)
	kind := fixtures.GetGroupVersionResourcesOfCustomResource(definition)[0]
	flags := []string{"--etcd-prefix=custom-resources", "--etcd-compaction-interval=10s"}
	stop, definitions, client, err := fixtures.StartDefaultServerWithClients(t, flags...)
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	if _, err := fixtures.CreateNewV1CustomResourceDefinition(definition, definitions, client); err != nil {
		t.Fatal(err)
	}
	// The second server has no cache, so that each of its lists and watches is one of etcd's.
	stop, _, uncached, err := fixtures.StartDefaultServerWithClients(t, append(flags, "--watch-cache=false")...)
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	servers := []resource{client.Resource(kind), uncached.Resource(kind)}

	start := list(t, servers[1]).GetResourceVersion()
	histories := make([][]event, watchers)
	var watching, writing sync.WaitGroup
	for i := range histories {
		watching.Go(func() { histories[i] = watchUntilLast(t, servers[i%2], start) })
	}
	for i := range writers {
		writing.Go(func() {
			for n := i; n < objects; n += writers {
				live(t, servers, n)
			}
		})
	}
	writing.Wait()
	create(t, servers[0], lastObject)
	watching.Wait()

	for i, history := range histories {
		checkHistory(t, i, history)
	}
	for _, server := range servers {
		checkStored(t, list(t, server))
	}
	t.Logf("%d objects, %d patches, %d watchers, %d events for each, %d repeated calls",
		objects, objects*patches, watchers, len(histories[0]), repeated.Load())
}

func objectName(n int) string { return fmt.Sprintf("object-%04d", n) }

// isDeleted returns whether an object is deleted after its last patch.
func isDeleted(n int) bool { return n%2 == 1 }

// live creates an object, patches it, and possibly deletes it. The servers take turns.
func live(t *testing.T, servers []resource, n int) {
	name := objectName(n)
	create(t, servers[0], name)
	for count := range patches {
		patch := fmt.Appendf(nil, `[{"op":"test","path":"/count","value":%d},{"op":"replace","path":"/count","value":%d}]`, count, count+1)
		once(t, apierrors.IsInvalid, func(ctx context.Context) error {
			_, err := servers[(count+1)%2].Patch(ctx, name, types.JSONPatchType, patch, metav1.PatchOptions{})
			return err
		})
	}
	if isDeleted(n) {
		once(t, apierrors.IsNotFound, func(ctx context.Context) error {
			return servers[1].Delete(ctx, name, metav1.DeleteOptions{})
		})
	}
}

func create(t *testing.T, server resource, name string) {
	object := fixtures.NewNoxuInstance("", name)
	object.Object["count"] = int64(0)
	once(t, apierrors.IsAlreadyExists, func(ctx context.Context) error {
		_, err := server.Create(ctx, object, metav1.CreateOptions{})
		return err
	})
}

var repeated atomic.Int64

// once repeats a write until it has happened. A failed call may have written, and then the next one fails with the error
// that isDone recognises. If the first call fails with it, an acknowledged write is lost or another one has happened twice.
func once(t *testing.T, isDone func(error) bool, write func(context.Context) error) {
	t.Helper()
	var failure error
	attempt := func(ctx context.Context) (bool, error) {
		err := write(ctx)
		if isDone(err) {
			if failure == nil {
				t.Errorf("unexpected state before the first call: %v", err)
			}
			return true, nil
		}
		if apierrors.IsNotFound(err) {
			t.Errorf("an acknowledged write is lost: %v", err)
			return true, nil
		}
		if err != nil {
			failure = err
			repeated.Add(1)
		}
		return err == nil, nil
	}
	if err := wait.PollUntilContextTimeout(t.Context(), 100*time.Millisecond, timeout, true, attempt); err != nil {
		t.Errorf("%v: %v", err, failure)
	}
}

func list(t *testing.T, server resource) (found *unstructured.UnstructuredList) {
	t.Helper()
	never := func(error) bool { return false }
	once(t, never, func(ctx context.Context) (err error) {
		found, err = server.List(ctx, metav1.ListOptions{})
		return err
	})
	return found
}

// watchUntilLast returns all events until the last object is created.
func watchUntilLast(t *testing.T, server resource, start string) (history []event) {
	source := &cache.ListWatch{WatchFuncWithContext: server.Watch}
	watcher, err := watchtools.NewRetryWatcherWithContext(t.Context(), start, source)
	if err != nil {
		t.Error(err)
		return nil
	}
	defer watcher.Stop()
	for received := range watcher.ResultChan() {
		object, ok := received.Object.(*unstructured.Unstructured)
		if !ok || received.Type == watch.Error {
			t.Errorf("a watch failed after %d events: %v", len(history), apierrors.FromObject(received.Object))
			return history
		}
		if object.GetName() == lastObject {
			return history
		}
		count, _, _ := unstructured.NestedInt64(object.Object, "count")
		revision, _ := strconv.ParseInt(object.GetResourceVersion(), 10, 64)
		history = append(history, event{change{received.Type, count}, object.GetName(), revision})
	}
	t.Errorf("a watch ended after %d events", len(history))
	return history
}

// checkHistory checks that a watcher saw all changes of each object in their order, and nothing else.
func checkHistory(t *testing.T, watcher int, history []event) {
	if !slices.IsSortedFunc(history, func(a, b event) int { return int(a.revision - b.revision) }) {
		t.Errorf("watcher %d saw revisions in the wrong order", watcher)
	}
	seen := map[string][]change{}
	for _, each := range history {
		seen[each.name] = append(seen[each.name], each.change)
	}
	for n := range objects {
		expected := []change{{watch.Added, 0}}
		for count := range patches {
			expected = append(expected, change{watch.Modified, int64(count + 1)})
		}
		if isDeleted(n) {
			expected = append(expected, change{watch.Deleted, patches})
		}
		if name := objectName(n); !slices.Equal(seen[name], expected) {
			t.Errorf("watcher %d saw %v of %s, want %v", watcher, seen[name], name, expected)
		}
	}
	if len(seen) != objects {
		t.Errorf("watcher %d saw %d objects, want %d", watcher, len(seen), objects)
	}
}

// checkStored checks that the objects that were not deleted exist with all their patches, and no others.
func checkStored(t *testing.T, stored *unstructured.UnstructuredList) {
	found, expected := map[string]int64{}, 1 // the last object
	for _, object := range stored.Items {
		found[object.GetName()], _, _ = unstructured.NestedInt64(object.Object, "count")
	}
	for n := range objects {
		if isDeleted(n) {
			continue
		}
		expected++
		if name := objectName(n); found[name] != patches {
			t.Errorf("%s is stored with %d patches, want %d", name, found[name], patches)
		}
	}
	if len(found) != expected {
		t.Errorf("%d objects are stored, want %d", len(found), expected)
	}
}
