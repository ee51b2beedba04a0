// Calls the server. `../../calls.rs` lists the methods.

/** gRPC's status codes. */
const DEADLINE_EXCEEDED = 4;
export const NOT_FOUND = 5;
export const PERMISSION_DENIED = 7;
const UNAVAILABLE = 14;

/** Errors that mean the user must sign in. As in etcd, only their messages identify them. */
export const NEEDS_LOGIN = /user name is empty|invalid auth token|revision of auth store is old/;

const COMPACTED = /required revision has been compacted/;

/** A connection can die without an error. The server itself gives up on a request much sooner. */
const CALL_TIMEOUT_MILLISECONDS = 60_000;

export const connection = {
  /** The token is kept only here, so it is lost when the page is closed or reloaded. */
  token: "",
  /** Used only to hide buttons. The server enforces read-only mode. */
  isWritable: false,
  /** Aborted and replaced when the user changes. That ends every call of the former user. */
  ofUser: new AbortController(),
  /** Aborted and replaced when a watch must connect again. */
  ofWatches: new AbortController(),
  /** Asks for a password, because the server has refused the token. */
  renewLogin: async () => {},
};

export function interruptWatches() {
  connection.ofWatches.abort();
  connection.ofWatches = new AbortController();
}

export class CallError extends Error {
  /** @param {{message: string, code?: number}} status */
  constructor({ message, code }) {
    const isDenial = code === PERMISSION_DENIED;
    const text = COMPACTED.test(message) ? "This revision has been compacted meanwhile." : message;
    super(isDenial ? "Your roles do not allow this. The Users view lists your permissions." : text);
    this.code = code;
  }
}

/** @param {unknown} error @param {number} code */
export const hasCode = (error, code) => error instanceof CallError && error.code === code;

/**
 * Whether the server or its quorum was out of reach. The call may succeed later, and a write may
 * have been applied.
 * @param {unknown} error
 */
export const isOutage = (error) => hasCode(error, UNAVAILABLE) || hasCode(error, DEADLINE_EXCEEDED);

/**
 * @template {keyof Responses} Method
 * @param {Method} method @param {object} request @param {AbortSignal} [signal]
 * @returns {Promise<Responses[Method]>}
 */
export async function call(method, request, signal) {
  return (await post(method, request, signal, CALL_TIMEOUT_MILLISECONDS)).json().catch(networkFailure);
}

/**
 * Reads messages only as fast as the caller consumes them, so a slow page applies backpressure.
 * @template {keyof Responses} Method
 * @param {Method} method @param {object} request @param {AbortSignal} signal
 * @returns {AsyncGenerator<Responses[Method]>}
 */
export async function* stream(method, request, signal) {
  const done = new AbortController();
  try {
    const response = await post(method, request, AbortSignal.any([signal, done.signal]));
    yield* messagesOf(/** @type {ReadableStream} */ (response.body));
  } finally {
    done.abort();
  }
}

/** @param {ReadableStream} body */
async function* messagesOf(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  for (let unfinished = ""; ; ) {
    const chunk = await reader.read().catch(networkFailure);
    if (chunk.done) return;
    const lines = chunk.value.split("\n");
    lines[0] = unfinished + lines[0];
    unfinished = lines.pop() ?? "";
    for (const line of lines) {
      const { result, error } = JSON.parse(line);
      if (error) throw new CallError(error);
      yield result;
    }
  }
}

/** @param {Bytes} key @param {number} revision 0 for the current one. @param {AbortSignal} [signal] */
export async function get(key, revision, signal) {
  return (await call("KV.Range", { key: btoa(key), revision }, signal)).kvs?.[0];
}

/**
 * @param {keyof Responses} method @param {object} request @param {AbortSignal} [signal]
 * @param {number} [timeoutMilliseconds]
 */
async function post(method, request, signal, timeoutMilliseconds) {
  const isLogin = method === "Auth.Authenticate";
  // Taken before the loop, so that a request is never repeated in the name of another user.
  const userSignal = connection.ofUser.signal;
  for (;;) {
    const token = isLogin ? "" : connection.token;
    const headers = { "stele-console": "1", ...(token && { authorization: token }) };
    const signals = isLogin ? [] : [userSignal];
    if (signal) signals.push(signal);
    if (timeoutMilliseconds) signals.push(AbortSignal.timeout(timeoutMilliseconds));
    const options = { method: "POST", headers, body: JSON.stringify(request), signal: AbortSignal.any(signals) };
    const response = await fetch(`api/${method}`, options).catch(networkFailure);
    if (response.ok) {
      connection.isWritable = response.headers.get("stele-console") === "write";
      return response;
    }
    const error = await errorOf(response).catch(networkFailure);
    if (isLogin || !NEEDS_LOGIN.test(error.message)) throw error;
    // The refused request had no effect, so it can be repeated with a new token.
    if (token === connection.token) await connection.renewLogin();
  }
}

/** @param {Response} response */
async function errorOf(response) {
  if (response.headers.get("content-type") !== "application/json") {
    return new CallError({ message: await response.text(), code: response.status > 500 ? UNAVAILABLE : undefined });
  }
  const body = await response.json();
  return new CallError(body.message ? body : body.error);
}

/**
 * Throws an outage if `error` means that a `fetch` or an `import` has not reached the server.
 * @param {Error} error @returns {never}
 */
export function networkFailure(error) {
  if (error.name !== "TypeError" && error.name !== "TimeoutError") throw error;
  // A quiet watch cannot tell that its own connection has died too.
  interruptWatches();
  throw new CallError({ message: "The server cannot be reached.", code: UNAVAILABLE });
}
