// The tree, the search, values and editing.

import assert from "node:assert/strict";
import { inBothSetups, scenario } from "./browser.js";
import { base64, below } from "./server.js";

inBothSetups("the tree shows exact sizes, pages and growth, by keyboard", {}, async ({ tab, page, server }) => {
  await server.fill(150, (number) => [`/a/${1000 + number}`, "abc"]);
  await server.put("/b/c", "value of c");
  await server.call("stele/quota/set", { quota: { prefix: base64("/b/"), max_keys: 5000 } });
  await server.call("stele/write-rate/set", { rate: { prefix: base64("/b/"), bytes_per_second: 1500000 } });
  await tab.open();
  await page.getByRole("treeitem", { name: "a/ 150 keys 1.5 kB" }).waitFor();
  await page.getByLabel("Show deleted").focus();
  for (const [keys, selector, text] of [
    ["Tab Tab ArrowDown ArrowRight", "[role=treeitem]", "1099"],
    ["End ArrowUp ArrowUp Enter", ":focus", "Previous page"],
    ["ArrowDown Enter", "h2", "/a/1100"],
    ["ArrowUp Enter", ":focus", "1000"],
    ["ArrowLeft ArrowLeft ArrowDown ArrowLeft Enter", "[aria-level='3']", "c"],
    ["ArrowRight", "dl", "Key quota5,000Write rate limit1.5 MB/s per member"],
    ["Space", "pre", "value of c"],
  ]) {
    for (const key of keys.split(" ")) await page.keyboard.press(key);
    await tab.sees(text, selector);
  }
  await server.put("/b/d", "more");
  await server.call("kv/deleterange", below("/a/"));
  await page.getByRole("treeitem", { name: /^b\/ 2 keys \+.*\/s 22 B/ }).waitFor();
  await tab.sees("c", "[role=treeitem]:focus");
  await tab.use("Show deleted", "checkbox");
  await page.getByRole("treeitem", { name: /^a\/ 0 keys .*deleted/ }).waitFor();
});

scenario("growth includes the history", {}, async ({ tab, server }) => {
  await server.put("/hot/key", "x".repeat(100_000));
  await tab.open("keys?prefix=/hot/");
  await tab.sees("History0 B");
  await server.put("/hot/key", "y".repeat(100_000));
  await tab.sees(/Growth\+[\d.]+ kB\/s/, "dl");
});

inBothSetups("the server searches keys and values below the prefix", {}, async ({ tab, page, server }) => {
  await server.fill(120, (number) => [`/a/Item${number}`, "hay"]);
  await server.put("/a/large", `${"hay".repeat(1000)}needle`);
  await server.put("/b/item", "needle");
  await tab.open("keys?prefix=/a/");
  await page.getByLabel("Search").fill("item");
  await tab.use("Find");
  await tab.sees("Found 100 in the first 100 keys.");
  await tab.use("Show more");
  await tab.sees("Found 120 in 121 keys.");
  await page.getByLabel("Search").fill("needle");
  await tab.use("Find");
  await tab.sees("Found 0 in 121 keys.");
  await tab.use("Values too", "checkbox");
  await tab.use("Find");
  await tab.use("/a/large");
  await tab.sees("needle", "pre");
  await tab.checkAccessibility();
});

inBothSetups("no write overwrites a change unseen", {}, async ({ tab, server }) => {
  await server.call("lease/grant", { ID: 7, TTL: 1000 });
  await server.put("taken", "");
  await tab.open();
  await tab.use("New key");
  await tab.type("Key", "taken");
  await tab.type("Value", "first");
  await tab.use("Create");
  await tab.sees("This key already exists.");
  await tab.type("Key", "free");
  await tab.use("Create");
  await tab.sees("first", "pre");

  await tab.use("Edit");
  await server.put("free", "theirs", 7);
  await tab.type("Value", "mine \\x41 é");
  await tab.use("Save");
  await tab.sees("+ theirs", "dialog ins");
  assert.equal((await server.get("free")).value, base64("theirs"));
  await tab.checkAccessibility();
  await tab.use("Overwrite");
  await tab.sees("mine", "pre");
  const { value, lease } = await server.get("free");
  assert.deepEqual([value, lease], [base64("mine \\x41 é"), "7"]);

  await tab.use("Edit");
  await tab.sees("Edit free", "dialog");
  await server.call("kv/deleterange", { key: base64("free") });
  await tab.use("Save");
  await tab.sees("somebody has deleted this key");
  await server.put("free", "back");
  await tab.use("Create it again");
  await tab.sees("+ back", "dialog ins");
  await tab.use("Cancel");
  await tab.sees("back", "pre");

  await tab.use("Delete");
  await tab.sees("you can restore a deleted key", "dialog");
  await server.put("free", "again");
  await tab.use("Delete");
  await tab.sees("Not deleted");
  await tab.use("Cancel");
  await tab.sees("again", "pre");
  await tab.use("Delete");
  await tab.sees("you can restore a deleted key", "dialog");
  await tab.use("Delete");
  await tab.sees("This key does not exist.");
});

scenario("a new key can be created beside the selected one, also on a phone", {}, async ({ tab, page, server }) => {
  await server.fill(30, (number) => [`/a/${100 + number}`, "a line\n".repeat(100)]);
  await tab.open("keys");
  for (const [width, selected] of [
    [1200, "101"],
    [390, "102"],
  ]) {
    await page.setViewportSize({ width, height: 720 });
    await page.getByRole("treeitem", { name: new RegExp(`^${selected}`) }).click();
    await tab.sees(`/a/${selected}`, "h2");
    const create = page.getByRole("button", { name: "New key" });
    assert.equal(await create.count(), 1);
    const box = await create.boundingBox();
    const isOnScreen = box.y >= 0 && box.y + box.height <= 720 && box.x + box.width <= width;
    assert(isOnScreen, `at a width of ${width}, the button is at ${JSON.stringify(box)}`);

    await tab.use("New key");
    assert.equal(await page.getByRole("textbox", { name: "Key", exact: true }).inputValue(), "/a/");
    await tab.type("Key", `/a/new-${width}`);
    await tab.use("Create");
    await tab.sees(`/a/new-${width}`, "h2");
    assert(await server.get(`/a/new-${width}`));
  }
});

scenario("any bytes are shown as text, and survive links and editing", {}, async ({ tab, page, server }) => {
  const markup = `<img src=x onerror="alert(1)">&amp;?#%41+`;
  for (const [bytes, shown, isText] of [
    [markup, markup, true],
    ["b\r\u202e\ufeff", String.raw`b\x0d\xe2\x80\xae\xef\xbb\xbf`, true],
    ["a\0\r\x1b\u202e\ufeff", String.raw`a\x00\x0d\x1b\xe2\x80\xae\xef\xbb\xbf`],
    [Buffer.from("ffc3a9c0afeda080e282", "hex"), String.raw`\xffé\xc0\xaf\xed\xa0\x80\xe2\x82`],
    ["日本  💀\ufffd", "日本  💀\ufffd", true],
  ]) {
    await tab.open("live");
    await tab.sees("Watching");
    await server.put(bytes, bytes);
    await tab.use(shown, "link");
    await tab.sees(shown, "[role=treeitem]");
    await tab.sees(shown, "pre");
    assert.deepEqual(await tab.texts("main h2, pre, main img"), [shown, shown]);
    if (!isText) continue;
    await tab.use("Edit");
    await tab.use("Save");
    await tab.sees("Version2", "dl");
    assert.equal((await server.get(bytes)).value, base64(bytes));
  }
  await tab.use("Hex");
  await tab.sees("000000 e6 97 a5 e6 9c ac 20 20 f0", "pre");
  await assert.rejects(
    page.evaluate(() => document.body.insertAdjacentHTML("beforeend", "<b>")),
    /TrustedHTML/,
  );
});

scenario("a value that is not text has no editor, but can be put back", {}, async ({ tab, page, server }) => {
  const pod = "k8s\0\n\x09\n\x02v1\x12\x03Pod\x12\x07\n\x05\n\x03web";
  const values = [pod, "k8s:enc:aescbc:v1:key1:abc", "\n\x03web", Buffer.from([0xff])];
  for (const [index, value] of values.entries()) {
    const key = `k${index}`;
    const revision = await server.put(key, value);
    await tab.open(`keys?key=${key}`);
    await tab.sees(key, "h2");
    await tab.sees("This value is not text");
    assert.equal(await page.getByRole("button", { name: "Edit" }).count(), 0);
    await tab.use("Delete");
    await tab.sees("you can restore a deleted key", "dialog");
    await tab.use("Delete");
    await tab.sees("This key does not exist.");
    await tab.expand(`Revision ${revision}`);
    await tab.use("Use this value");
    await tab.sees(`Put back ${key}`, "dialog");
    assert.equal(await page.locator("textarea").count(), 0);
    await tab.checkAccessibility();
    await tab.use("Save");
    await tab.sees("Version1", "dl");
    assert.equal((await server.get(key)).value, base64(value));
  }
});

scenario("a key and a value of a megabyte can be read completely", {}, async ({ tab, page, server }) => {
  const large = `${`${"x".repeat(995)} 💀`.repeat(1000)}end`;
  await server.put("large", large);
  await server.put(large, "");
  await tab.open("keys?key=large");
  const wholeText = async () => {
    await tab.sees("xxx", "pre");
    const more = page.getByText("Show more");
    while (await more.count()) await more.press("Enter");
    return page.textContent("pre");
  };
  assert((await wholeText()) === large, "the value differs");
  await page.getByRole("treeitem", { name: "… (1 MB)" }).click();
  await tab.expand("Whole key");
  assert((await wholeText()) === large, "the key differs");
});

scenario("JSON keeps its numbers, and protobuf and ciphertext are recognised", {}, async ({ tab, server }) => {
  const cases = [
    ['{"id":12345678901234567890,"a":[],"b":"\\", x:"}', '{ "id": 12345678901234567890, "a": [], "b": "\\", x:" }'],
    ["\n\x03web\x12\x02\x08\x07", '1: "web" 2: 1: 7'],
    ["k8s:enc:aescbc:v1:key1:\0\x01", "Encrypted with aescbc:v1"],
    ["k8s\0\n\x7fcut", "k8s\\x00 \\x7fcut"],
  ];
  for (const [index, [value, shown]] of cases.entries()) {
    await server.put(`k${index}`, value);
    await tab.open(`keys?key=k${index}`);
    await tab.sees(shown, ".block");
  }
});

scenario("a link opens the tree at its key, on any page", {}, async ({ tab, server }) => {
  await server.fill(250, (number) => [`/a/${String(number).padStart(3, "0")}/key`, "x"]);
  await server.put("/b", "x");
  await tab.open("keys?key=/a/200/key");
  await tab.sees(/^key/, "[role=treeitem][aria-selected=true]");
  await tab.sees("200/", "[aria-expanded=true]");
  await tab.sees("Previous page");
});

scenario("a view that is being left does not change the address", {}, async ({ tab, page, server }) => {
  await server.put("key", "x");
  await tab.open("keys");
  await tab.sees(/^key/, "[role=treeitem]");
  // The browser reports the new address only after this script has ended.
  await page.getByRole("treeitem", { name: /^key/ }).evaluate((row) => {
    location.hash = "#leases";
    row.click();
  });
  await tab.sees("0 leases");
});

scenario("the tree takes another separator, and sorts by size", {}, async ({ tab, page, server }) => {
  await server.put("small:1", "x");
  await server.put("user:1", "x".repeat(1000));
  await tab.open("keys");
  await tab.type("Separator", ":");
  await page.keyboard.press("Tab");
  await tab.sees(/^small:\D*1 key/, "[role=treeitem]:first-child");
  await tab.use("Size");
  await tab.sees(/^user:\D*1 key/, "[role=treeitem]:first-child");
  await tab.checkAccessibility();
});

scenario("a prefix is deleted only as it was counted", {}, async ({ tab, page, server }) => {
  for (const key of ["a/1", "a/2", "a0"]) await server.put(key, "x");
  await tab.open("keys?prefix=a/");
  await tab.use("Delete all");
  await tab.sees("This deletes 2 keys");
  await server.put("a/3", "x");
  await tab.use("Delete");
  await tab.sees("Not deleted");
  assert(await server.get("a/1"));
  // The old button stays on the page until the prefix has been counted again.
  await page.route("**/api/Space.Usage", (route) => setTimeout(() => route.continue(), 500));
  await tab.use("Cancel");
  await tab.use("Delete all");
  await tab.sees("This deletes 3 keys");
  await tab.use("Delete");
  await tab.sees("Keys0", "dl");
  assert(await server.get("a0"));
});

scenario("JSON is indented in the editor on request", {}, async ({ tab, server }) => {
  await server.put("a", '{"a":1}');
  await tab.open("keys?key=a");
  await tab.use("Edit");
  await tab.use("Indent");
  await tab.use("Save");
  await tab.sees("Version2", "dl");
  assert.equal((await server.get("a")).value, base64('{\n  "a": 1\n}'));
});

scenario("the separator stays when another prefix is opened", {}, async ({ tab, server }) => {
  for (const key of ["app:user:1", "app:job:1", "other"]) await server.put(key, "x");
  await tab.open("keys");
  await tab.type("Separator", ":");
  await tab.type("Prefix", "app:");
  await tab.use("Open");
  await tab.sees("app:", "h2");
  assert.deepEqual(await tab.texts("[aria-level='1'] > .mono"), ["job:", "user:"]);
});

scenario("the panel of a key follows another client's changes", {}, async ({ tab, page, server }) => {
  await server.put("key", "old");
  await tab.open("keys?key=key");
  await tab.use("Hex");
  await page.getByRole("button", { name: "Edit" }).focus();
  await server.put("key", "new");
  await tab.sees("6e 65 77", "pre");
  await tab.sees("Edit", "button:focus");

  // An open version stays open.
  await tab.expand("Revision 3");
  await tab.sees("+ new", "ins");
  await server.call("kv/deleterange", { key: base64("key") });
  await tab.sees("This key does not exist.");
  await tab.sees("Newer versions appear when you close the open ones.");
  assert.equal(await page.getByRole("button", { name: /Edit|Delete/ }).count(), 0);
  await tab.expand("Revision 3");
  await tab.sees("deletedRevision 4", "summary");
});

scenario("a deleted key leaves the search's results", {}, async ({ tab, page, server }) => {
  for (const key of ["item-1", "item-2"]) await server.put(key, "x");
  await tab.open("keys");
  await page.getByLabel("Search").fill("item");
  await tab.use("Find");
  await tab.use("item-1");
  await tab.use("Delete");
  await tab.sees("you can restore a deleted key", "dialog");
  await tab.use("Delete");
  await tab.sees("Found 1 in 1 key.");
  assert.deepEqual(await tab.texts(".matches li"), ["item-2"]);
});

scenario("Back returns to the search, whose text is not in the address", {}, async ({ tab, page, server }) => {
  await server.put("key", "needle");
  await tab.open("keys");
  await page.getByLabel("Search").fill("needle");
  await tab.use("Values too", "checkbox");
  await tab.use("Find");
  await tab.sees("Found 1 in 1 key.");
  assert.doesNotMatch(page.url(), /needle/);
  await tab.use("Leases", "link");
  await tab.sees("0 leases");
  await page.goBack();
  await tab.sees("Found 1 in 1 key.");
  assert.equal(await page.getByLabel("Search").inputValue(), "needle");
});
