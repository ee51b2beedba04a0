// The probe in Java; ../failover/calls.py says what a probe does. Of jetcd, it uses only the classes
// that protoc has generated.

import static java.util.concurrent.TimeUnit.SECONDS;

import com.google.gson.Gson;
import com.google.gson.reflect.TypeToken;
import com.google.protobuf.ByteString;
import io.etcd.jetcd.api.KVGrpc;
import io.etcd.jetcd.api.PutRequest;
import io.etcd.jetcd.api.RangeRequest;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Status;
import io.grpc.stub.StreamObserver;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;

public class Probe {
    public static void main(String[] arguments) throws Exception {
        var config = Files.readString(Path.of("proto/service-config.json"));
        var channel = ManagedChannelBuilder.forTarget(arguments[0])
                .usePlaintext()
                .defaultServiceConfig(new Gson().fromJson(config, new TypeToken<Map<String, Object>>() {}))
                .keepAliveTime(10, SECONDS)
                .keepAliveTimeout(2, SECONDS)
                .build();
        var key = ByteString.copyFromUtf8("java");
        while (true) {
            var kv = KVGrpc.newStub(channel).withDeadlineAfter(3, SECONDS);
            kv.range(RangeRequest.newBuilder().setKey(key).build(), new Report<>());
            kv.put(PutRequest.newBuilder().setKey(key).build(), new Report<>());
            Thread.sleep(100);
        }
    }

    private static class Report<T> implements StreamObserver<T> {
        private final long began = System.currentTimeMillis();

        @Override
        public void onNext(T response) {}

        @Override
        public void onCompleted() {
            System.out.println("call " + began + " 0");
        }

        @Override
        public void onError(Throwable error) {
            System.out.println("call " + began + " " + Status.fromThrowable(error).getCode().value());
        }
    }
}
