// The test of docs/use/testing.md. After a lost reply, the STM of etcd3 1.1.2 counts twice.
const assert = require("node:assert");
const { Etcd3 } = require("etcd3");

async function main() {
  const client = new Etcd3({ hosts: process.env.ETCD_ENDPOINTS });
  await client.put("/counter").value(0);
  await client.stm().transact(async (tx) => {
    const count = await tx.get("/counter").number();
    await tx.put("/counter").value(count + 1);
  });
  assert.equal(await client.get("/counter").number(), 1);
  client.close();
}
main();
