import io.etcd.jetcd.Client;
import java.util.ArrayList;
import java.util.List;

/**
 * Watches open and close quickly, while a steady watch on the same connection receives events.
 *
 * <p>If a watch is closed before its request is written, Netty sends RST_STREAM and then the request's DATA.
 */
final class ShortWatches {
    private static final int ROUNDS = 200;
    private static final int WATCHES_PER_ROUND = 25;

    private final Client client;
    private final Recorder steady;
    private final List<Long> revisions = new ArrayList<>();

    private ShortWatches(Client client) throws Exception {
        this.client = client;
        // Log in first. Without a token, jetcd logs in once for each call that it starts.
        Driver.result(client.getKVClient().get(Driver.bytes("steady")));
        steady = new Recorder(client, "steady");
        steady.waitUntilCreated();
    }

    static void run() throws Exception {
        try (Client client = Driver.builder().build()) {
            ShortWatches scenario = new ShortWatches(client);
            scenario.closeAtOnce();
            Driver.done("closed_at_once");
            scenario.closeOnceCreated();
            Driver.done("closed_once_created");
            scenario.steady.checkEvents(scenario.revisions);
            scenario.steady.checkUninterrupted();
            Driver.done("steady_watch_is_complete");
        }
    }

    private void closeAtOnce() throws Exception {
        for (int round = 0; round < ROUNDS; round++) {
            for (int number = 0; number < WATCHES_PER_ROUND; number++) {
                new Recorder(client, "steady").close();
            }
            put();
        }
    }

    private void closeOnceCreated() throws Exception {
        for (int round = 0; round < ROUNDS; round++) {
            List<Recorder> watches = new ArrayList<>();
            for (int number = 0; number < WATCHES_PER_ROUND; number++) {
                watches.add(new Recorder(client, "steady"));
            }
            for (Recorder watch : watches) {
                watch.waitUntilCreated();
                watch.close();
            }
            put();
        }
    }

    private void put() throws Exception {
        try {
            var response = Driver.result(client.getKVClient().put(Driver.bytes("steady"), Driver.bytes("value")));
            revisions.add(response.getHeader().getRevision());
        } finally {
            steady.checkUninterrupted();
        }
    }
}
