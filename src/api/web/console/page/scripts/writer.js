// Writes one key, if it is still as the user last saw it.
//
// The reply to a write can be lost. The next attempt then finds the key changed, and must not take
// the user's own write for another client's. If it finds the key missing, it must not create it twice.

import { call, isOutage } from "./api.js";
import { Objection, UnknownOutcome } from "./dialog.js";

/**
 * @typedef {{value: Base64, lease?: Int64}} Put
 * @typedef {{isDone: boolean, current?: KeyValue}} Outcome If not done, `current` is another client's version.
 */

export class KeyWriter {
  /** @type {Put[]} The puts that may have been applied without a reply. */
  #unanswered = [];
  /** @type {number | undefined} The store's revision before the first unanswered attempt to create the key. */
  #unansweredSince;
  #key;

  /** @param {Bytes} key @param {KeyValue | undefined} expected The version that the user has seen. */
  constructor(key, expected) {
    this.#key = btoa(key);
    this.expected = expected;
  }

  /** @param {Put} put @returns {Promise<Outcome>} */
  async put(put) {
    const revision = this.expected ? undefined : await this.#checkCreation();
    const outcome = await this.#write({ request_put: { key: this.#key, ...put } }).catch((error) => {
      if (error instanceof UnknownOutcome) {
        this.#unanswered.push(put);
        this.#unansweredSince ??= revision;
      }
      throw error;
    });
    const { isDone, current } = outcome;
    // The browser may repeat a request by itself, so even the first attempt can find its own write.
    if (isDone || this.#isResultOf(put, current)) return { isDone: true };
    if (!this.#unanswered.some((earlier) => this.#isResultOf(earlier, current))) return outcome;
    this.expected = current;
    return this.put(put);
  }

  /** Resolves to whether the key is gone. */
  async delete() {
    const { isDone, current } = await this.#write({ request_delete_range: { key: this.#key } });
    return isDone || !current;
  }

  /**
   * Objects if an unanswered attempt may have created the key, and it is gone again. A compare cannot
   * tell a deleted key from one that has never existed. Returns the store's revision.
   */
  async #checkCreation() {
    const since = this.#unansweredSince;
    const newest = since ? (await call("Console.Versions", { key: this.#key })).versions?.[0] : undefined;
    const { revision, oldest_revision } = await call("Console.Session", {});
    // A compaction removes all versions of a deleted key.
    const latestDeletion = newest ? newest.is_deletion && newest.revision : oldest_revision;
    if (since && Number(latestDeletion) > since) {
      throw new Objection("Not sent again: somebody may have deleted this key meanwhile.", "Create it again", () => {
        this.#unansweredSince = undefined;
      });
    }
    return Number(revision);
  }

  /** @param {Put} put @param {KeyValue | undefined} current */
  #isResultOf({ value, lease }, current) {
    const isNextVersion = Number(current?.version) === Number(this.expected?.version ?? 0) + 1;
    return isNextVersion && (current?.value ?? "") === value && current?.lease === lease;
  }

  /** @param {object} operation @returns {Promise<Outcome>} */
  async #write(operation) {
    const key = this.#key;
    const compare = [{ key, target: "MOD", mod_revision: this.expected?.mod_revision ?? "0" }];
    const reply = await transact({ compare, success: [operation], failure: [{ request_range: { key } }] });
    return { isDone: Boolean(reply.succeeded), current: reply.responses?.[0].response_range?.kvs?.[0] };
  }
}

/** @param {object} request */
export async function transact(request) {
  try {
    return await call("KV.Txn", request);
  } catch (error) {
    if (!(error instanceof Error && isOutage(error))) throw error;
    throw new UnknownOutcome(`${error.message.replace(/\.$/, "")}. The change may or may not have been made.`);
  }
}
