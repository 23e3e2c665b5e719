import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.lock.LockResponse;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.support.Observers;
import io.grpc.Status;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * Leases, a lock and a watch outlast the leader, which the test kills after the step `locked`.
 *
 * <p>The holder of the lock starts with its streams on the leader, which is the first endpoint. The waiter
 * spreads its calls over all members.
 */
final class Failover {
    private static final int LEASES = 100;
    private static final long TTL_SECONDS = 15;
    /** jetcd renews after a third of the TTL, so these renewals span more than one TTL. */
    private static final int RENEWALS = 5;
    private static final String ELECTION_ERRORS = "etcdserver: (request timed out|no leader|leader changed).*";
    private static final ByteSequence LOCK = Driver.bytes("lock");
    private static final GetOption PREFIX = GetOption.builder().isPrefix(true).build();

    private final Client holder;
    private final Client waiter;
    private final AtomicInteger renewals = new AtomicInteger();

    private Failover(Client holder, Client waiter) {
        this.holder = holder;
        this.waiter = waiter;
    }

    static void run() throws Exception {
        try (Client holder = Driver.builder().loadBalancerPolicy("pick_first").build();
            Client waiter = Driver.builder().build()) {
            new Failover(holder, waiter).runSteps();
        }
    }

    private void runSteps() throws Exception {
        for (int number = 0; number < LEASES; number++) {
            putWithLease("kept/" + number, keptLease(holder, () -> {}));
        }
        long holderLease = keptLease(holder, renewals::incrementAndGet);
        long waiterLease = keptLease(waiter, () -> {});
        ByteSequence held = Driver.result(holder.getLockClient().lock(LOCK, holderLease)).getKey();
        CompletableFuture<LockResponse> waiting =
            CompletableFuture.supplyAsync(() -> retry(() -> waiter.getLockClient().lock(LOCK, waiterLease).get()));
        Driver.eventually(() -> count("lock/") == 2, () -> "the waiter has no key");
        Recorder watch = new Recorder(holder, "watched");
        watch.waitUntilCreated();
        putWithLease("abandoned", grant(holder));
        long before = put("watched");
        watch.checkEvents(List.of(before));
        Driver.done("locked");

        Driver.waitForTest();
        int target = renewals.get() + RENEWALS;
        Driver.eventually(() -> renewals.get() >= target, () -> "the holder's lease is not renewed");
        Driver.eventually(() -> count("abandoned") == 0, () -> "a lease without renewals does not expire");
        Driver.checkEqual(count("kept/"), (long) LEASES, "keys of renewed leases");
        Driver.done("leases_kept");

        watch.checkEvents(List.of(before, put("watched")));
        Driver.check(watch.wasInterrupted(), "the holder was not connected to the leader");
        Driver.done("watch_resumed");

        Driver.check(!waiting.isDone(), "the waiter has not waited for the holder: " + waiting);
        Driver.checkEqual(count("lock/"), 2L, "keys of the holder and the waiter");
        Driver.result(holder.getLockClient().unlock(held));
        ByteSequence taken = Driver.result(waiting).getKey();
        var owners = retry(() -> Driver.result(holder.getKVClient().get(Driver.bytes("lock/"), PREFIX))).getKvs();
        Driver.checkEqual(owners.stream().map(one -> one.getKey()).toList(), List.of(taken), "keys of the lock");
        Driver.checkEqual(owners.get(0).getLease(), waiterLease, "lease of the lock");
        Driver.done("lock_passed_on");
    }

    private static long grant(Client client) throws Exception {
        return Driver.result(client.getLeaseClient().grant(TTL_SECONDS)).getID();
    }

    private static long keptLease(Client client, Runnable onRenewal) throws Exception {
        long lease = grant(client);
        client.getLeaseClient().keepAlive(lease, Observers.<LeaseKeepAliveResponse>observer(one -> onRenewal.run()));
        return lease;
    }

    private void putWithLease(String key, long lease) throws Exception {
        PutOption option = PutOption.builder().withLeaseId(lease).build();
        Driver.result(holder.getKVClient().put(Driver.bytes(key), Driver.bytes("value"), option));
    }

    private long put(String key) throws Exception {
        var response = Driver.result(holder.getKVClient().put(Driver.bytes(key), Driver.bytes("value")));
        return response.getHeader().getRevision();
    }

    private long count(String prefix) {
        return retry(() -> Driver.result(holder.getKVClient().get(Driver.bytes(prefix), PREFIX))).getCount();
    }

    /** Repeats a call while the cluster is unavailable. jetcd's own retries end before an election does. */
    private static <T> T retry(Callable<T> call) {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(Driver.WAIT_SECONDS);
        try {
            while (true) {
                try {
                    return call.call();
                } catch (ExecutionException error) {
                    if (!isTemporary(Status.fromThrowable(error)) || System.nanoTime() - deadline > 0) {
                        throw error;
                    }
                    Thread.sleep(100);
                }
            }
        } catch (Exception error) {
            throw new IllegalStateException(error);
        }
    }

    /** etcd's lock service reports the errors of an election with the code UNKNOWN. */
    private static boolean isTemporary(Status status) {
        return status.getCode() == Status.Code.UNAVAILABLE
            || String.valueOf(status.getDescription()).matches(ELECTION_ERRORS);
    }
}
