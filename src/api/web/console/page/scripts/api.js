// Calls the server. `../../calls.rs` lists the methods.

/** gRPC's status codes. */
export const PERMISSION_DENIED = 7;
export const UNAVAILABLE = 14;

/** Errors that mean the user must sign in. As in etcd, only their messages identify them. */
const NEEDS_LOGIN = /user name is empty|invalid auth token|revision of auth store is old/;

export const connection = {
  /** The token is kept only here, so it is lost when the page is closed or reloaded. */
  token: "",
  /** Used only to hide buttons. The server enforces read-only mode. */
  isWritable: false,
  /** Asks for a password, and resolves to true if that produced a new token. */
  signIn: async () => false,
};

export class CallError extends Error {
  /** @param {{message: string, code?: number}} status */
  constructor({ message, code }) {
    super(message);
    this.code = code;
  }
}

/** @param {unknown} error @param {number} code */
export const hasCode = (error, code) => error instanceof CallError && error.code === code;

/**
 * @template {keyof Responses} Method
 * @param {Method} method @param {object} request @param {AbortSignal} [signal]
 * @returns {Promise<Responses[Method]>}
 */
export async function call(method, request, signal) {
  return (await post(method, request, signal)).json();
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

/** @param {keyof Responses} method @param {object} request @param {AbortSignal} [signal] */
async function post(method, request, signal) {
  const isLogin = method === "Auth.Authenticate";
  for (;;) {
    const token = isLogin ? "" : connection.token;
    const headers = { "stele-console": "1", ...(token && { authorization: token }) };
    const options = { method: "POST", headers, body: JSON.stringify(request), signal };
    const response = await fetch(`api/${method}`, options).catch(networkFailure);
    if (response.ok) {
      connection.isWritable = response.headers.get("stele-console") === "write";
      return response;
    }
    const error = await errorOf(response);
    if (isLogin || !NEEDS_LOGIN.test(error.message)) throw error;
    // The refused request had no effect, so it can be repeated with a new token.
    if (token === connection.token && !(await connection.signIn())) throw new Error("Sign in to continue.");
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

/** @param {Error} error @returns {never} */
function networkFailure(error) {
  if (error.name === "AbortError") throw error;
  throw new CallError({ message: "The server cannot be reached.", code: UNAVAILABLE });
}
