import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.launcher.Etcd;
import io.etcd.jetcd.launcher.EtcdCluster;
import io.etcd.jetcd.launcher.EtcdContainer;
import java.util.List;

/** Starts three members with jetcd's launcher, which needs only the image's name. */
final class Main {
    public static void main(String[] args) throws Exception {
        // Exit explicitly, or Testcontainers' threads would keep the process alive.
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        EtcdCluster cluster = Etcd.builder().withImage(System.getenv("STELE_IMAGE")).withNodes(3).build();
        // By default, Testcontainers opens the store to other machines.
        for (EtcdContainer member : cluster.containers()) {
            member.setPortBindings(List.of("127.0.0.1::2379", "127.0.0.1::2380"));
        }
        try (cluster) {
            cluster.start();
            ByteSequence key = ByteSequence.from("greeting", UTF_8);
            try (Client client = Client.builder().endpoints(cluster.clientEndpoints()).build()) {
                client.getKVClient().put(key, ByteSequence.from("hello", UTF_8)).get();
                String value = client.getKVClient().get(key).get().getKvs().get(0).getValue().toString(UTF_8);
                if (!value.equals("hello")) {
                    throw new AssertionError("got " + value);
                }
            }
        }
        System.exit(0);
    }
}
