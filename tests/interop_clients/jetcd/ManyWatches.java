import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.PutOption;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.IntStream;

/** One client holds many watches. jetcd opens an HTTP/2 stream for each, all on one connection. */
final class ManyWatches {
    private static final int WATCHES = 20_000;
    private static final int PUTS_PER_TXN = 100;

    static void run() throws Exception {
        try (Client client = Driver.builder().build()) {
            KV kv = client.getKVClient();
            Driver.result(kv.put(Driver.bytes("other"), Driver.bytes("value")));

            List<Recorder> watches = new ArrayList<>();
            for (int number = 0; number < WATCHES; number++) {
                watches.add(new Recorder(client, key(number)));
            }
            for (Recorder watch : watches) {
                watch.waitUntilCreated();
            }
            Driver.done("created");

            checkGet(kv);
            Driver.done("get");

            for (int first = 0; first < WATCHES; first += PUTS_PER_TXN) {
                long revision = putKeys(kv, first);
                for (Recorder watch : watches.subList(first, first + PUTS_PER_TXN)) {
                    watch.checkEvents(List.of(revision));
                }
            }
            Driver.done("events");

            Recorder steady = watches.remove(0);
            watches.forEach(Recorder::checkUninterrupted);
            watches.forEach(Recorder::close);
            checkGet(kv);
            steady.checkUninterrupted();
            Driver.done("closed");
        }
    }

    private static String key(int number) {
        return "key/" + number;
    }

    private static void checkGet(KV kv) throws Exception {
        var found = Driver.result(kv.get(Driver.bytes("other"))).getKvs();
        Driver.checkEqual(found.get(0).getValue(), Driver.bytes("value"), "value");
    }

    private static long putKeys(KV kv, int first) throws Exception {
        Op[] puts = IntStream.range(first, first + PUTS_PER_TXN)
            .mapToObj(number -> Op.put(Driver.bytes(key(number)), Driver.bytes("value"), PutOption.DEFAULT))
            .toArray(Op[]::new);
        return Driver.result(kv.txn().Then(puts).commit()).getHeader().getRevision();
    }
}
