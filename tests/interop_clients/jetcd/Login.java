import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.auth.Permission;
import io.grpc.Status;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;

/** Root creates a user with limited rights. jetcd recognises the errors after which it has to log in again. */
final class Login {
    static void run() throws Exception {
        try (Client root = Driver.builder().build()) {
            var auth = root.getAuthClient();
            Driver.result(auth.roleAdd(Driver.bytes("app")));
            Driver.result(auth.roleGrantPermission(
                Driver.bytes("app"), Driver.bytes("app/"), Driver.bytes("app0"), Permission.Type.READWRITE));
            Driver.result(auth.userAdd(Driver.bytes("ann"), Driver.bytes("right")));
            Driver.result(auth.userGrantRole(Driver.bytes("ann"), Driver.bytes("app")));
            Driver.done("user_added");

            try (Client stranger = logIn("wrong")) {
                checkRefused(stranger.getKVClient().get(Driver.bytes("app/key")), Status.Code.UNAUTHENTICATED);
            }
            Driver.done("wrong_password_refused");

            try (Client user = logIn("right")) {
                KV kv = user.getKVClient();
                checkRefused(kv.get(Driver.bytes("secret")), Status.Code.PERMISSION_DENIED);
                Recorder watch = new Recorder(user, "app/key");
                watch.waitUntilCreated();
                long first = put(kv);
                Driver.done("permissions_checked");

                // Setting a password invalidates the user's tokens. etcdpy also ends the watch's stream, so
                // jetcd has to log in again and resume the watch.
                Driver.result(auth.userChangePassword(Driver.bytes("ann"), Driver.bytes("right")));
                watch.checkEvents(List.of(first, put(kv)));
                Driver.done("token_replaced");
            }
        }
    }

    private static Client logIn(String password) throws Exception {
        return Driver.builder().user(Driver.bytes("ann")).password(Driver.bytes(password)).build();
    }

    private static long put(KV kv) throws Exception {
        return Driver.result(kv.put(Driver.bytes("app/key"), Driver.bytes("value"))).getHeader().getRevision();
    }

    private static void checkRefused(Future<?> call, Status.Code expected) throws Exception {
        try {
            Driver.result(call);
        } catch (ExecutionException error) {
            Driver.checkEqual(Status.fromThrowable(error).getCode(), expected, "status of " + error);
            return;
        }
        throw new AssertionError("the call succeeded, expected " + expected);
    }
}
