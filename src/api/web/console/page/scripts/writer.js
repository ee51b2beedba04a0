// Writes one key, if it is still as the user last saw it.
//
// The reply to a write can be lost. The next attempt then finds the key changed, and must not take
// the user's own write for another client's.

import { call, isOutage } from "./api.js";

/**
 * @typedef {{value: Base64, lease?: Int64}} Put
 * @typedef {{isDone: boolean, current?: KeyValue}} Outcome If not done, `current` is another client's version.
 */

export class KeyWriter {
  /** @type {Put[]} The puts that may have been applied without a reply. */
  #unanswered = [];
  #key;

  /** @param {Bytes} key @param {KeyValue | undefined} expected The version that the user has seen. */
  constructor(key, expected) {
    this.#key = btoa(key);
    this.expected = expected;
  }

  /** @param {Put} put @returns {Promise<Outcome>} */
  async put(put) {
    const outcome = await this.#write({ request_put: { key: this.#key, ...put } }).catch((error) => {
      if (isOutage(error)) this.#unanswered.push(put);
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
    const advice = "The change may or may not have been made. It is safe to try again.";
    if (error instanceof Error && isOutage(error)) error.message = `${error.message.replace(/\.$/, "")}. ${advice}`;
    throw error;
  }
}
