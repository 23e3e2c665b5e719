// Package kubernetes runs Kubernetes' own tests of the storage of its API server.
package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"strings"
	"testing"

	apiruntime "k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	storagefeature "k8s.io/apiserver/pkg/storage/feature"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/storage/testing/correctness"
	"k8s.io/apiserver/pkg/storage/value"
	utilfeature "k8s.io/apiserver/pkg/util/feature"
	featuregatetesting "k8s.io/component-base/featuregate/testing"
)

func TestObjects(t *testing.T) {
	runAll(t,
		storagetesting.RunTestConditionalDelete,
		storagetesting.RunTestCreateWithKeyExist,
		storagetesting.RunTestCreateWithTTL,
		storagetesting.RunTestDeleteWithConflict,
		storagetesting.RunTestDeleteWithSuggestion,
		storagetesting.RunTestDeleteWithSuggestionAndConflict,
		storagetesting.RunTestDeleteWithSuggestionOfDeletedObject,
		storagetesting.RunTestGuaranteedUpdateWithConflict,
		storagetesting.RunTestGuaranteedUpdateWithSuggestionAndConflict,
		storagetesting.RunTestGuaranteedUpdateWithTTL,
		storagetesting.RunTestKeySchema,
		storagetesting.RunTestPreconditionalDeleteWithOnlySuggestionPass,
		storagetesting.RunTestPreconditionalDeleteWithSuggestion,
		storagetesting.RunTestUnconditionalDelete,
		storagetesting.RunTestValidateDeletionWithOnlySuggestionValid,
		storagetesting.RunTestValidateDeletionWithSuggestion,
	)
	run(t, "Create", func(t *testing.T, s *store) {
		storagetesting.RunTestCreate(t.Context(), t, s, s.checkStored)
	})
	// This test expects an error that names a key without a prefix.
	t.Run("Get", func(t *testing.T) {
		s := newStore(t, "")
		storagetesting.RunTestGet(t.Context(), t, s, s.increaseRevision)
	})
	run(t, "UpdateOnce", func(t *testing.T, s *store) {
		storagetesting.RunTestUpdateOnce(t.Context(), t, s, s.prefix, newCodec())
	})
	run(t, "DeleteOnce", func(t *testing.T, s *store) {
		storagetesting.RunTestDeleteOnce(t.Context(), t, s, s.prefix, newCodec())
	})
	run(t, "OptimisticConcurrency", func(t *testing.T, s *store) {
		storagetesting.RunTestOptimisticConcurrency(t.Context(), t, s, false, s.recorder)
	})
	run(t, "GuaranteedUpdate", func(t *testing.T, s *store) {
		storagetesting.RunTestGuaranteedUpdate(t.Context(), t, s, s.checkStored)
	})
	run(t, "GuaranteedUpdateChecksStoredData", func(t *testing.T, s *store) {
		storagetesting.RunTestGuaranteedUpdateChecksStoredData(t.Context(), t, s)
	})
	run(t, "DeleteWithConflictAndMissingExpectedTransformOrDecodeError", func(t *testing.T, s *store) {
		storagetesting.RunTestDeleteWithConflictAndMissingExpectedTransformOrDecodeError(t.Context(), t, s, s.setUnreadable)
	})
	run(t, "DeleteExpectedTransformOrDecodeError", func(t *testing.T, s *store) {
		storagetesting.RunTestDeleteExpectedTransformOrDecodeError(t.Context(), t, s, s.setUnreadable)
	})
	run(t, "DeleteWithSuggestionAndMissingExpectedTransformOrDecodeError", func(t *testing.T, s *store) {
		storagetesting.RunTestDeleteWithSuggestionAndMissingExpectedTransformOrDecodeError(t.Context(), t, s)
	})
}

func TestList(t *testing.T)  { withAndWithoutRangeStream(t, testList) }
func TestWatch(t *testing.T) { withAndWithoutRangeStream(t, testWatch) }

// TestCompaction compacts revisions from which TestWatch would watch on the same server.
func TestCompaction(t *testing.T) { withAndWithoutRangeStream(t, testCompaction) }

// TestCorrectness compares the store with Kubernetes' model, which starts at revision 1. It needs a new server.
func TestCorrectness(t *testing.T) {
	s := newStore(t, "")
	key := func(pod apiruntime.Object) (string, error) { return storage.NamespaceKeyFunc("/pods/", pod) }
	correctness.RunTestCorrectness(t.Context(), t, s, s.prefix, key, s.compact)
}

// TestWatchResync checks watches that are open during compactions.
func TestWatchResync(t *testing.T) {
	s := newStore(t, "")
	storagetesting.RunTestWatchResync(t.Context(), t, &watchesFirst{Interface: s}, false, false, s.compact, nil, nil)
}

// withAndWithoutRangeStream runs tests that read lists page by page, and again with RangeStream.
func withAndWithoutRangeStream(t *testing.T, test func(*testing.T)) {
	for _, enabled := range []bool{false, true} {
		t.Run(fmt.Sprintf("RangeStream=%t", enabled), func(t *testing.T) {
			featuregatetesting.SetFeatureGateDuringTest(t, utilfeature.DefaultFeatureGate, features.EtcdRangeStream, enabled)
			test(t)
			if !storagefeature.DefaultFeatureSupportChecker.Supports(storage.RangeStream) {
				t.Error("the server does not support RangeStream, so lists were read page by page")
			}
		})
	}
}

func testList(t *testing.T) {
	runAll(t,
		storagetesting.RunTestGetListRecursivePrefix,
		storagetesting.RunTestListPaging,
		storagetesting.RunTestNamespaceScopedList,
	)
	run(t, "ConsistentList", func(t *testing.T, s *store) {
		storagetesting.RunTestConsistentList(t.Context(), t, s, s.increaseRevision, false, true, false)
	})
	run(t, "GetListNonRecursive", func(t *testing.T, s *store) {
		storagetesting.RunTestGetListNonRecursive(t.Context(), t, s.increaseRevision, s)
	})
	run(t, "ListContinuation", func(t *testing.T, s *store) {
		storagetesting.RunTestListContinuation(t.Context(), t, s, ignoreCalls)
	})
	run(t, "ListContinuationWithFilter", func(t *testing.T, s *store) {
		storagetesting.RunTestListContinuationWithFilter(t.Context(), t, s, ignoreCalls)
	})
	run(t, "ListPaginationRareObject", func(t *testing.T, s *store) {
		storagetesting.RunTestListPaginationRareObject(t.Context(), t, s, ignoreCalls)
	})
	run(t, "ListResourceVersionMatch", func(t *testing.T, s *store) {
		storagetesting.RunTestListResourceVersionMatch(t.Context(), t, s)
	})
	run(t, "Stats", func(t *testing.T, s *store) {
		storagetesting.RunTestStats(t.Context(), t, s, newCodec(), s.transformer, false)
	})
	run(t, "TransformationFailure", func(t *testing.T, s *store) {
		storagetesting.RunTestTransformationFailure(t.Context(), t, s)
	})
	// These two expect errors that name keys without a prefix.
	t.Run("GetListWithErrorAggregation", func(t *testing.T) {
		s := newStore(t, "")
		s.Interface = etcd3.NewStoreWithUnsafeCorruptObjectDeletion(s.Interface, schema.GroupResource{Resource: "pods"})
		storagetesting.RunTestGetListWithErrorAggregation(t.Context(), t, s, corruptObjectError(t.Context()))
	})
	t.Run("GetListWithoutErrorAggregation", func(t *testing.T) {
		featuregatetesting.SetFeatureGateDuringTest(t, utilfeature.DefaultFeatureGate, features.AllowUnsafeMalformedObjectDeletion, false)
		storagetesting.RunTestGetListWithoutErrorAggregation(t.Context(), t, newStore(t, ""), corruptObjectError(t.Context()))
	})
}

func testWatch(t *testing.T) {
	runAll(t,
		storagetesting.RunSendInitialEventsBackwardCompatibility,
		storagetesting.RunTestClusterScopedWatch,
		storagetesting.RunTestDelayedWatchDelivery,
		storagetesting.RunTestDeleteTriggerWatch,
		storagetesting.RunTestNamespaceScopedWatch,
		storagetesting.RunTestWatch,
		storagetesting.RunTestWatchContextCancel,
		storagetesting.RunTestWatchFromNonZero,
		storagetesting.RunTestWatchInitializationSignal,
		storagetesting.RunTestWatcherTimeout,
		storagetesting.RunWatchListMatchSingle,
		storagetesting.RunWatchSemanticInitialEventsExtended,
		storagetesting.RunWatchSemantics,
	)
	run(t, "WatchDeleteEventObjectHaveLatestRV", func(t *testing.T, s *store) {
		storagetesting.RunTestWatchDeleteEventObjectHaveLatestRV(t.Context(), t, s, true, false, nil)
	})
	for _, namespaced := range []bool{false, true} {
		run(t, fmt.Sprintf("WatchWithoutPrevKV,namespaced=%t", namespaced), func(t *testing.T, s *store) {
			s.reverseKey = storagetesting.PodReverseKeyFunc("/pods", namespaced)
			storagetesting.RunTestWatchDeleteEventObjectHaveLatestRV(t.Context(), t, s, namespaced, true, nil)
		})
	}
	run(t, "WatchWithoutPrevKVReverseError", func(t *testing.T, s *store) {
		failure := errors.New("the key has no name")
		s.reverseKey = func(string) (string, string, error) { return "", "", failure }
		storagetesting.RunTestWatchWithoutPrevKVReverseError(t.Context(), t, s, failure)
	})
	// This test counts its pods under all prefixes, and leaves one behind. Both runs share a prefix, so the second deletes it.
	t.Run("WatchMultiKeyTransaction", func(t *testing.T) {
		s := newStore(t, "")
		storagetesting.RunTestWatchMultiKeyTransaction(t.Context(), t, s, s.client)
	})
	run(t, "WatchError", func(t *testing.T, s *store) {
		storagetesting.RunTestWatchError(t.Context(), t, s)
	})
	run(t, "WatchErrorIsBlockingFurtherEvents", func(t *testing.T, s *store) {
		storagetesting.RunWatchErrorIsBlockingFurtherEvents(t.Context(), t, s)
	})
	run(t, "WatchWithUnsafeDelete", func(t *testing.T, s *store) {
		storagetesting.RunTestWatchWithUnsafeDelete(t.Context(), t, s, corruptObjectError(t.Context()))
	})
	run(t, "ProgressNotify", func(t *testing.T, s *store) {
		storagetesting.RunOptionalTestProgressNotify(t.Context(), t, s, s.increaseRevision)
	})
	run(t, "WatchDispatchBookmarkEvents", func(t *testing.T, s *store) {
		storagetesting.RunTestWatchDispatchBookmarkEvents(t.Context(), t, s, false)
	})
}

func testCompaction(t *testing.T) {
	run(t, "List", func(t *testing.T, s *store) {
		storagetesting.RunTestList(t.Context(), t, s, s.compact, false, nil)
	})
	run(t, "ListInconsistentContinuation", func(t *testing.T, s *store) {
		storagetesting.RunTestListInconsistentContinuation(t.Context(), t, s, s.compact)
	})
	run(t, "CompactRevision", func(t *testing.T, s *store) {
		storagetesting.RunTestCompactRevision(t.Context(), t, s, s.increaseRevision, s.compact)
	})
	run(t, "WatchFromZero", func(t *testing.T, s *store) {
		storagetesting.RunTestWatchFromZero(t.Context(), t, s, s.compact)
	})
}

// runAll runs tests that need only a store. They are named after their functions.
func runAll(t *testing.T, tests ...func(context.Context, *testing.T, storage.Interface)) {
	for _, test := range tests {
		function := runtime.FuncForPC(reflect.ValueOf(test).Pointer()).Name()
		_, name, _ := strings.Cut(function, ".Run")
		run(t, strings.TrimPrefix(name, "Test"), func(t *testing.T, s *store) { test(t.Context(), t, s) })
	}
}

// run runs a test on a store with its own key prefix, so that it does not see objects of other tests.
func run(t *testing.T, name string, test func(*testing.T, *store)) {
	t.Run(name, func(t *testing.T) { test(t, newStore(t, "/"+t.Name())) })
}

// ignoreCalls accepts any number of calls. The number of the store's calls does not depend on the server.
func ignoreCalls(*testing.T, uint64, uint64) {}

// corruptObjectError returns the error for a value that cannot be read. Its type is not exported.
func corruptObjectError(ctx context.Context) error {
	unreadable := etcd3.WithCorruptObjErrorHandlingTransformer(storagetesting.NewPrefixTransformer([]byte("missing"), false))
	_, _, err := unreadable.TransformFromStorage(ctx, nil, value.DefaultContext{})
	return err
}
