import io.etcd.jetcd.Client;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchResponse;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;

/** A watch of one key that records the revisions of its events, and its errors. */
final class Recorder implements Watch.Listener, AutoCloseable {
    private final Queue<Long> revisions = new ConcurrentLinkedQueue<>();
    private final Queue<Throwable> errors = new ConcurrentLinkedQueue<>();
    private final String key;
    private final Watch.Watcher watcher;
    private volatile boolean isCreated;

    Recorder(Client client, String key) {
        this.key = key;
        WatchOption option = WatchOption.builder().withCreateNotify(true).build();
        watcher = client.getWatchClient().watch(Driver.bytes(key), option, this);
    }

    @Override
    public void onNext(WatchResponse response) {
        isCreated = true;
        response.getEvents().forEach(event -> revisions.add(event.getKeyValue().getModRevision()));
    }

    @Override
    public void onError(Throwable error) {
        errors.add(error);
    }

    @Override
    public void onCompleted() {}

    @Override
    public void close() {
        watcher.close();
    }

    void waitUntilCreated() throws Exception {
        Driver.eventually(() -> isCreated, () -> "the watch of " + key + " was not created; errors: " + errors);
    }

    /** Waits for the events with these revisions. Fails if there are others. */
    void checkEvents(List<Long> expected) throws Exception {
        Driver.eventually(
            () -> revisions.size() >= expected.size(),
            () -> "the watch of " + key + " has " + revisions.size() + " events; errors: " + errors);
        Driver.checkEqual(List.copyOf(revisions), expected, "revisions of " + key);
    }

    /** The events do not show an interruption, because jetcd resumes the watch. */
    boolean wasInterrupted() {
        return !errors.isEmpty();
    }

    void checkUninterrupted() {
        Driver.check(!wasInterrupted(), "the watch of " + key + " was interrupted: " + errors);
    }
}
