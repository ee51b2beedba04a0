// Starts one member with the etcd module of Testcontainers, which needs only the image's name.
import assert from "node:assert/strict";
import { EtcdContainer } from "@testcontainers/etcd";
import { Etcd3 } from "etcd3";

// By default, Testcontainers opens the store to other machines.
class LoopbackEtcdContainer extends EtcdContainer {
  async beforeContainerCreated() {
    for (const [binding] of Object.values(this.hostConfig.PortBindings)) {
      binding.HostIp = "127.0.0.1";
    }
  }
}

const container = await new LoopbackEtcdContainer(process.env.STELE_IMAGE).start();
try {
  const client = new Etcd3({ hosts: container.getClientEndpoint() });
  await client.put("greeting").value("hello");
  assert.equal(await client.get("greeting").string(), "hello");
  client.close();
} finally {
  await container.stop();
}
