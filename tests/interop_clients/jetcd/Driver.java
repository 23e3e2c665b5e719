import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.ClientBuilder;
import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import javax.net.ssl.SSLException;

/**
 * Runs the jetcd scenario that the argument names, and prints "done: STEP" after each of its steps.
 *
 * <p>The system properties `endpoints`, `ca`, `cert`, `key`, `user` and `password` configure the clients. All
 * other settings are jetcd's defaults.
 */
final class Driver {
    /** Only ends a scenario that hangs. */
    static final long WAIT_SECONDS = 60;

    private static final BufferedReader INPUT = new BufferedReader(new InputStreamReader(System.in, UTF_8));

    public static void main(String[] arguments) {
        // Exit explicitly, because jetcd's threads would keep the process alive.
        try {
            switch (arguments[0]) {
                case "short-watches" -> ShortWatches.run();
                case "many-watches" -> ManyWatches.run();
                case "failover" -> Failover.run();
                case "login" -> Login.run();
                default -> throw new IllegalArgumentException("unknown scenario " + arguments[0]);
            }
        } catch (Throwable error) {
            error.printStackTrace();
            System.out.println("failed: " + error);
            System.exit(1);
        }
        System.exit(0);
    }

    static ClientBuilder builder() throws SSLException {
        ClientBuilder builder = Client.builder().endpoints(System.getProperty("endpoints").split(","));
        if (System.getProperty("ca") != null) {
            builder.sslContext(tls -> tls.trustManager(file("ca")).keyManager(file("cert"), file("key")));
        }
        if (System.getProperty("user") != null) {
            builder.user(bytes(System.getProperty("user"))).password(bytes(System.getProperty("password")));
        }
        return builder;
    }

    private static File file(String property) {
        String path = System.getProperty(property);
        return path == null ? null : new File(path);
    }

    static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    static void done(String step) {
        System.out.println("done: " + step);
    }

    /** Waits until the test has changed the cluster. The test then sends a line. */
    static void waitForTest() throws IOException {
        check(INPUT.readLine() != null, "the test has ended");
    }

    static <T> T result(Future<T> future) throws Exception {
        return future.get(WAIT_SECONDS, TimeUnit.SECONDS);
    }

    static void check(boolean condition, String problem) {
        if (!condition) {
            throw new AssertionError(problem);
        }
    }

    static void checkEqual(Object found, Object expected, String subject) {
        check(found.equals(expected), subject + ": expected " + expected + ", found " + found);
    }

    static void eventually(BooleanSupplier condition, Supplier<String> problem) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(WAIT_SECONDS);
        while (!condition.getAsBoolean()) {
            if (System.nanoTime() - deadline > 0) {
                throw new TimeoutException(problem.get());
            }
            Thread.sleep(5);
        }
    }
}
