// Objects that a real kube-apiserver wrote: their fields, their differences, and no editor.

import assert from "node:assert/strict";
import { scenario } from "./browser.js";
import { kubernetesObjects } from "./server.js";

const bytes = (value) => Buffer.from(value, "latin1");

scenario("each kind is a tree of named fields", {}, async ({ tab, page, server }) => {
  for (const kind of ["Pod", "Event", "Node", "Lease"]) {
    const [value] = kubernetesObjects(kind.toLowerCase());
    await server.put(kind, bytes(value));
    await tab.open(`keys?key=${kind}`);
    await tab.sees(`kind: "${kind}"`, "pre");
    const tree = await page.textContent("pre");
    assert.match(tree, /^apiVersion: "[\w./]+"\nkind: "\w+"\nmetadata:\n {2}name: "[\w.-]+"\n/);
    assert.match(tree, /\n {2}uid: "[\da-f-]{36}"\n/);
    assert.match(tree, /\n {2}creationTimestamp: 20\d\d-\d\d-\d\dT[\d:]{8}Z\n/);
    assert.doesNotMatch(tree, /^ *\d+:/m, "a field has no name");
    assert.doesNotMatch(tree, /\\(x|u\{)/, "a field is shown as raw bytes");
    assert.equal(await page.getByRole("button", { name: "Edit" }).count(), 0);
  }
  await tab.checkAccessibility();
});

scenario("a changed field of a pod is one line of its diff", {}, async ({ tab, server }) => {
  const [pod] = kubernetesObjects("pod");
  await server.put("pod", bytes(pod));
  await server.put("pod", bytes(pod.replace("ClusterFirst", "ClusterOther")));
  await tab.open("history");
  await tab.sees("ClusterOther", "ins");
  assert.deepEqual(await tab.texts("del, ins"), ['-   dnsPolicy: "ClusterFirst"\n', '+   dnsPolicy: "ClusterOther"\n']);
  await tab.checkAccessibility();
});

scenario("a custom resource opens as JSON, without an editor", {}, async ({ tab, page, server }) => {
  await server.put("cat", '{"apiVersion":"a/v1","kind":"Cat","metadata":{"name":"tom","uid":"7"}}');
  await tab.open("keys?key=cat");
  await tab.sees('"name": "tom"', "pre");
  await tab.sees("Change it with kubectl");
  assert.equal(await page.getByRole("button", { name: "Edit" }).count(), 0);
});
