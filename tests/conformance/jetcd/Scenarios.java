import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.auth.Permission;
import io.etcd.jetcd.options.LeaseOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.Observers;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;

/** Watches, leases, locks and users through jetcd. The arguments are the command of a server with etcd's flags. */
public final class Scenarios {
    private static final int TIMEOUT_S = 30;
    private static final int TOKEN_TTL_S = 3;

    private Scenarios() {}

    public static void main(String[] arguments) throws IOException {
        String url = freeUrl();
        String peerUrl = freeUrl();
        List<String> command = new ArrayList<>(List.of(arguments));
        command.addAll(List.of("--listen-client-urls", url, "--advertise-client-urls", url, "--listen-peer-urls", peerUrl,
                "--initial-advertise-peer-urls", peerUrl, "--initial-cluster", "default=" + peerUrl,
                "--auth-token-ttl", String.valueOf(TOKEN_TTL_S)));
        Process server = new ProcessBuilder(command).inheritIO().start();
        int status = 1;
        try (Client client = Client.builder().endpoints(url).waitForReady(true).build()) {
            watches(client);
            leases(client);
            locks(client);
            users(client, url);
            System.out.println("jetcd: watches, leases, locks and users passed");
            status = 0;
        } catch (Exception | AssertionError failure) {
            failure.printStackTrace();
        }
        server.destroyForcibly().onExit().join();
        // The client's threads would keep the process alive.
        System.exit(status);
    }

    private static void watches(Client client) throws Exception {
        long first = put(client, "watched/a", "1");
        put(client, "watched/a", "2");
        await(client.getKVClient().delete(bytes("watched/a")));
        BlockingQueue<String> events = watch(client, "watched/", first);
        for (String expected : List.of("PUT 1", "PUT 2", "DELETE ")) {
            expect(events, expected);
        }
        await(client.getKVClient().compact(put(client, "other", "1")));
        expect(watch(client, "watched/", first), "has been compacted");
    }

    private static void leases(Client client) throws Exception {
        long lease = await(client.getLeaseClient().grant(2)).getID();
        PutOption leased = PutOption.builder().withLeaseId(lease).build();
        long revision = await(client.getKVClient().put(bytes("leased"), bytes("1"), leased)).getHeader().getRevision();
        BlockingQueue<String> events = watch(client, "leased", revision + 1);
        BlockingQueue<String> renewals = new LinkedBlockingQueue<>();
        var keepAlive = client.getLeaseClient().keepAlive(lease, Observers.observer(it -> renewals.add("TTL " + it.getTTL())));
        for (int count = 0; count < 5; count++) {
            expect(renewals, "TTL 2");
        }
        var state = await(client.getLeaseClient().timeToLive(lease, LeaseOption.builder().withAttachedKeys().build()));
        assert state.getKeys().equals(List.of(bytes("leased"))) : state;
        keepAlive.close();
        expect(events, "DELETE ");
        expectFailure(client.getLeaseClient().revoke(lease), "requested lease not found");
    }

    private static void locks(Client client) throws Exception {
        long one = await(client.getLeaseClient().grant(60)).getID();
        long other = await(client.getLeaseClient().grant(60)).getID();
        var held = await(client.getLockClient().lock(bytes("lock"), one));
        BlockingQueue<String> queue = watch(client, "lock/", held.getHeader().getRevision() + 1);
        var waiting = client.getLockClient().lock(bytes("lock"), other);
        expect(queue, "PUT ");
        assert !waiting.isDone() : "two clients hold the lock";
        await(client.getLockClient().unlock(held.getKey()));
        await(waiting);
        var third = client.getLockClient().lock(bytes("lock"), one);
        await(client.getLeaseClient().revoke(other));
        await(third);
        expectFailure(client.getLockClient().lock(bytes("lock"), other), "requested lease not found");
    }

    private static void users(Client open, String url) throws Exception {
        var auth = open.getAuthClient();
        for (String name : List.of("root", "app")) {
            await(auth.userAdd(bytes(name), bytes("secret")));
            await(auth.roleAdd(bytes(name)));
            await(auth.userGrantRole(bytes(name), bytes(name)));
        }
        await(auth.roleGrantPermission(bytes("app"), bytes("app/"), bytes("app0"), Permission.Type.READWRITE));
        await(auth.authEnable());
        expectFailure(open.getKVClient().get(bytes("app/a")), "user name is empty");
        try (Client app = Client.builder().endpoints(url).user(bytes("app")).password(bytes("secret")).build()) {
            expectFailure(app.getKVClient().get(bytes("other")), "permission denied");
            long revision = put(app, "app/a", "1");
            // Any use of the token would extend it, so its expiry cannot be polled.
            SECONDS.sleep(2 * TOKEN_TTL_S + 2);
            expect(watch(app, "app/", revision), "PUT 1");
        }
    }

    /** Returns the events and the final errors of a watch as text. The client reports a refusal that it retries too. */
    private static BlockingQueue<String> watch(Client client, String prefix, long revision) {
        BlockingQueue<String> seen = new LinkedBlockingQueue<>();
        WatchOption option = WatchOption.builder().isPrefix(true).withRevision(revision).build();
        client.getWatchClient().watch(bytes(prefix), option, Watch.listener(
                response -> response.getEvents().forEach(
                        event -> seen.add(event.getEventType() + " " + event.getKeyValue().getValue().toString(UTF_8))),
                error -> {
                    if (String.valueOf(error.getMessage()).contains("compacted")) {
                        seen.add(error.getMessage());
                    }
                }));
        return seen;
    }

    private static void expect(BlockingQueue<String> seen, String text) throws InterruptedException {
        String next = seen.poll(TIMEOUT_S, SECONDS);
        assert next != null && next.contains(text) : next + " instead of " + text;
    }

    private static void expectFailure(CompletableFuture<?> call, String text) throws Exception {
        try {
            throw new AssertionError(await(call) + " instead of " + text);
        } catch (ExecutionException failure) {
            assert failure.getMessage().contains(text) : failure + " instead of " + text;
        }
    }

    private static long put(Client client, String key, String value) throws Exception {
        return await(client.getKVClient().put(bytes(key), bytes(value))).getHeader().getRevision();
    }

    private static <T> T await(CompletableFuture<T> call) throws Exception {
        return call.get(TIMEOUT_S, SECONDS);
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    private static String freeUrl() throws IOException {
        try (ServerSocket socket = new ServerSocket(0, 1, InetAddress.getByName("127.0.0.1"))) {
            return "http://127.0.0.1:" + socket.getLocalPort();
        }
    }
}
