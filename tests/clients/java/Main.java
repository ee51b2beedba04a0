import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.kv.GetResponse;
import io.etcd.jetcd.kv.TxnResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchEvent;
import java.io.File;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

/**
 * Runs the Java client jetcd against one server, with common patterns for shared state. Exits with
 * status 1 at the first difference from etcd.
 *
 * <p>STELE_ENDPOINT names the server, and STELE_RESTART a command that restarts it. If STELE_CA
 * names a CA file, the client uses TLS and logs in as STELE_USER with STELE_PASSWORD.
 */
public final class Main {
  /** The timeout for one response or event on a busy machine. */
  private static final long PATIENCE_SECONDS = 120;

  private final Client client;
  private final KV kv;

  private Main(Client client) {
    this.client = client;
    this.kv = client.getKVClient();
  }

  public static void main(String[] arguments) {
    int code = 0;
    try (Client client = connect(System.getenv())) {
      new Main(client).run();
    } catch (Throwable failure) {
      failure.printStackTrace();
      code = 1;
    }
    // Exit explicitly, because jetcd's threads may still be running.
    System.exit(code);
  }

  private static Client connect(Map<String, String> environment) throws Exception {
    String endpoint = environment.getOrDefault("STELE_ENDPOINT", "127.0.0.1:2379");
    String authority = environment.get("STELE_CA");
    if (authority == null) {
      return Client.builder().endpoints("http://" + endpoint).build();
    }
    return Client.builder()
        .endpoints("https://" + endpoint)
        .authority("localhost")
        .sslContext(context -> context.trustManager(new File(authority)))
        .user(bytes(environment.get("STELE_USER")))
        .password(bytes(environment.get("STELE_PASSWORD")))
        .build();
  }

  private void run() throws Exception {
    System.out.println("ok optimistic concurrency by mod_revision: " + countUp() + " of the writes refused and tried again");
    order();
    System.out.println("ok ascending order");
    watchOverRestart();
    System.out.println("ok a watch goes on after a restart");
    leases();
    System.out.println("ok leases");
    System.out.println("java client (jetcd): 4 of 4 passed");
  }

  /** Each increment is written only if nobody else has written since it was read. */
  private int countUp() throws Exception {
    final int workers = 8;
    final int increments = 20;
    ByteSequence key = bytes("counter");
    await(kv.put(key, bytes("0")));
    Callable<Integer> worker =
        () -> {
          int refused = 0;
          for (int done = 0; done < increments; ) {
            KeyValue found = await(kv.get(key)).getKvs().get(0);
            ByteSequence next = bytes(String.valueOf(Integer.parseInt(text(found.getValue())) + 1));
            TxnResponse written =
                await(
                    kv.txn()
                        .If(new Cmp(key, Cmp.Op.EQUAL, CmpTarget.modRevision(found.getModRevision())))
                        .Then(Op.put(key, next, PutOption.DEFAULT))
                        .commit());
            if (written.isSucceeded()) {
              done++;
            } else {
              refused++;
            }
          }
          return refused;
        };
    ExecutorService threads = Executors.newFixedThreadPool(workers);
    int refused = 0;
    try {
      List<Callable<Integer>> all = new ArrayList<>();
      for (int i = 0; i < workers; i++) {
        all.add(worker);
      }
      for (Future<Integer> result : threads.invokeAll(all)) {
        refused += result.get();
      }
    } finally {
      threads.shutdown();
    }
    equal("the counter", String.valueOf(workers * increments), text(await(kv.get(key)).getKvs().get(0).getValue()));
    return refused;
  }

  private void order() throws Exception {
    for (String name : List.of("m", "a", "z", "ab", "b")) {
      await(kv.put(bytes("order/" + name), bytes(name)));
    }
    GetOption prefix = GetOption.builder().isPrefix(true).build();
    GetResponse all = await(kv.get(bytes("order/"), prefix));
    equal("the order", List.of("a", "ab", "b", "m", "z"), all.getKvs().stream().map(kv -> text(kv.getValue())).toList());
    GetResponse page = await(kv.get(bytes("order/"), GetOption.builder().isPrefix(true).withLimit(2).build()));
    equal("a page", List.of("a", "ab"), page.getKvs().stream().map(kv -> text(kv.getValue())).toList());
    equal("more and count", "true 5", page.isMore() + " " + page.getCount());
  }

  /** The client resumes after a restart, without lost or duplicate events. */
  private void watchOverRestart() throws Exception {
    long start = await(kv.put(bytes("watch/0"), bytes("0"))).getHeader().getRevision();
    BlockingQueue<String> seen = new LinkedBlockingQueue<>();
    WatchOption option = WatchOption.builder().isPrefix(true).withRevision(start).build();
    Watch.Listener listener =
        Watch.listener(response -> response.getEvents().forEach(event -> seen.add(text(event.getKeyValue().getValue()))));
    try (Watch.Watcher watcher = client.getWatchClient().watch(bytes("watch/"), option, listener)) {
      for (int i = 1; i < 10; i++) {
        await(kv.put(bytes("watch/" + i), bytes(String.valueOf(i))));
      }
      restart();
      for (int i = 10; i < 20; i++) {
        await(kv.put(bytes("watch/" + i), bytes(String.valueOf(i))));
      }
      for (int i = 0; i < 20; i++) {
        equal("the next event", String.valueOf(i), seen.poll(PATIENCE_SECONDS, TimeUnit.SECONDS));
      }
    }
  }

  private void leases() throws Exception {
    final long ttlSeconds = 5;
    BlockingQueue<WatchEvent> seen = new LinkedBlockingQueue<>();
    WatchOption deletions = WatchOption.builder().isPrefix(true).withNoPut(true).build();
    try (Watch.Watcher watcher =
        client.getWatchClient().watch(bytes("lease/"), deletions, response -> seen.addAll(response.getEvents()))) {
      long began = System.nanoTime();
      long lease = await(client.getLeaseClient().grant(ttlSeconds)).getID();
      await(kv.put(bytes("lease/a"), bytes("1"), PutOption.builder().withLeaseId(lease).build()));
      WatchEvent gone = seen.poll(PATIENCE_SECONDS, TimeUnit.SECONDS);
      check(gone != null && gone.getEventType() == WatchEvent.EventType.DELETE, "an event of the expiry: " + gone);
      check(System.nanoTime() - began >= TimeUnit.SECONDS.toNanos(ttlSeconds), "a lease ended before its time");
    }
    equal("its key", 0L, await(kv.get(bytes("lease/a"))).getCount());
  }

  private static void restart() throws Exception {
    Process process = new ProcessBuilder("sh", "-c", System.getenv("STELE_RESTART")).inheritIO().start();
    equal("status of the restart", 0, process.waitFor());
  }

  private static <T> T await(Future<T> answer) throws Exception {
    return answer.get(PATIENCE_SECONDS, TimeUnit.SECONDS);
  }

  private static ByteSequence bytes(String text) {
    return ByteSequence.from(text, StandardCharsets.UTF_8);
  }

  private static String text(ByteSequence bytes) {
    return bytes.toString(StandardCharsets.UTF_8);
  }

  private static void equal(String what, Object expected, Object found) {
    check(expected.equals(found), what + ": expected " + expected + ", found " + found);
  }

  private static void check(boolean holds, String what) {
    if (!holds) {
      throw new AssertionError("not as etcd does it: " + what);
    }
  }
}
