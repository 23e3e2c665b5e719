package kubernetes

import (
	"context"
	"os"
	"strconv"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apiserver/pkg/apis/example"
	examplev1 "k8s.io/apiserver/pkg/apis/example/v1"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/storage/value"
	"k8s.io/utils/clock"
)

// store is an API server's store for pods. Its data is in the etcd server at ETCD_URL.
type store struct {
	storage.Interface
	client      *clientv3.Client
	prefix      string
	transformer *replaceable
	recorder    *storagetesting.KubernetesRecorder
	// reverseKey returns the name and the namespace in a key. A watch without previous values needs it for deletions.
	reverseKey storage.ReverseKeyFunc
}

// replaceable is a transformer that tests can replace, because the store does not export its own.
type replaceable struct{ value.Transformer }

// newStore returns a store with this key prefix. It deletes all keys that an earlier test has left there.
func newStore(t *testing.T, prefix string) *store {
	t.Helper()
	client, err := kubernetes.New(clientv3.Config{
		Endpoints:   []string{os.Getenv("ETCD_URL")},
		DialTimeout: wait.ForeverTestTimeout,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	if _, err := client.Delete(t.Context(), prefix+"/pods/", clientv3.WithPrefix()); err != nil {
		t.Fatal(err)
	}

	recorder := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.Kubernetes = recorder
	client.Watcher = reportingWatcher{client.Watcher}
	compactor := etcd3.NewCompactor(client.Client, 0, clock.RealClock{}, nil)
	t.Cleanup(compactor.Stop)
	leases := etcd3.NewDefaultLeaseManagerConfig()
	leases.ReuseDurationSeconds = 1 // Otherwise a key with a TTL of one second lives for a minute.
	transformer := &replaceable{storagetesting.NewPrefixTransformer([]byte("prefix!"), false)}
	s := &store{
		client:      client.Client,
		prefix:      prefix,
		transformer: transformer,
		recorder:    recorder,
		reverseKey:  storagetesting.PodReverseKeyFunc("/pods", true),
	}
	codec := newCodec()
	versioner := storage.APIObjectVersioner{}
	created, err := etcd3.New(
		client, compactor, codec,
		func() runtime.Object { return &example.Pod{} },
		func() runtime.Object { return &example.PodList{} },
		func(key string) (string, string, error) { return s.reverseKey(key) },
		prefix, "/pods/", schema.GroupResource{Resource: "pods"},
		transformer, leases, etcd3.NewDefaultDecoder(codec, versioner), versioner,
	)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(created.Close)
	s.Interface = created
	return s
}

func newCodec() runtime.Codec {
	scheme := runtime.NewScheme()
	metav1.AddToGroupVersion(scheme, metav1.SchemeGroupVersion)
	utilruntime.Must(example.AddToScheme(scheme))
	utilruntime.Must(examplev1.AddToScheme(scheme))
	return serializer.NewCodecFactory(scheme).LegacyCodec(examplev1.SchemeGroupVersion)
}

// UpdateTransformer implements storagetesting.InterfaceWithTransformerOverride.
func (s *store) UpdateTransformer(modify storagetesting.TransformerModifier) func() {
	original := s.transformer.Transformer
	s.transformer.Transformer = modify(original)
	return func() { s.transformer.Transformer = original }
}

// UpdatePrefixTransformer implements storagetesting.InterfaceWithPrefixTransformer.
func (s *store) UpdatePrefixTransformer(modify storagetesting.PrefixTransformerModifier) func() {
	return s.UpdateTransformer(func(original value.Transformer) value.Transformer {
		changed := *original.(*storagetesting.PrefixTransformer)
		return modify(&changed)
	})
}

// UnderlyingStorage implements storagetesting.InterfaceWithPrefixTransformer.
func (s *store) UnderlyingStorage() storage.Interface { return s.Interface }

// setUnreadable makes all stored objects unreadable, or readable again.
func (s *store) setUnreadable(unreadable bool) {
	prefix := "prefix!"
	if unreadable {
		prefix = "another prefix!"
	}
	s.transformer.Transformer = storagetesting.NewPrefixTransformer([]byte(prefix), false)
}

// checkStored fails the test if etcd does not have the key.
func (s *store) checkStored(ctx context.Context, t *testing.T, key string) {
	t.Helper()
	response, err := s.client.Get(ctx, s.prefix+key)
	if err != nil {
		t.Fatal(err)
	}
	if response.Count != 1 {
		t.Fatalf("etcd has %d keys %q, want 1", response.Count, key)
	}
}

// increaseRevision writes a key that is not a pod.
func (s *store) increaseRevision(ctx context.Context, t *testing.T) int64 {
	t.Helper()
	response, err := s.client.Put(ctx, "increase-revision", "")
	if err != nil {
		t.Fatal(err)
	}
	return response.Header.Revision
}

// compact compacts etcd like an API server, and waits until the store has noticed it.
func (s *store) compact(ctx context.Context, t *testing.T, resourceVersion string) {
	t.Helper()
	revision, err := strconv.ParseInt(resourceVersion, 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	// The first call only reads the version of the key with which API servers coordinate compactions.
	version, _, compacted, err := etcd3.Compact(ctx, s.client, 0, revision)
	if err == nil && compacted != revision {
		_, _, _, err = etcd3.Compact(ctx, s.client, version, revision)
	}
	if err != nil {
		t.Fatal(err)
	}
	noticed := func(context.Context) (bool, error) { return s.CompactRevision() == revision, nil }
	if err := wait.PollUntilContextTimeout(ctx, 10*time.Millisecond, wait.ForeverTestTimeout, true, noticed); err != nil {
		t.Fatalf("the store has not noticed the compaction at %d: %v", revision, err)
	}
}
