// Calls the API. The token is kept for this tab alone and sent as a header, so there is no cookie to forge.

/** @typedef {Record<string, string | number | null | undefined>} Query */
/** @typedef {{ method?: string, body?: string, headers?: Record<string, string>, signal?: AbortSignal }} Options */
/**
 * @template Item
 * @typedef {{ items: Item[], next?: string }} List
 */

export const TOKEN = "prkdb-token";
/** After this time a read is given up. A change gets longer than the node's own limit, so that its result is known. */
const [READ_MS_MAX, CHANGE_MS_MAX] = [15_000, 65_000];

/** The header with a password, kept in memory while a cluster without a majority can make no token. */
export const inMemory = { authorization: "" };

export class ApiError extends Error {
  /** @param {{ code: string, message: string, hint?: string | null, retryable?: boolean }} error */
  constructor({ code, message, hint, retryable }) {
    super(message);
    this.code = code;
    this.hint = hint;
    this.retryable = retryable;
  }
}

export const noAnswer = () => new ApiError({ code: "unreachable", message: "The node does not respond.", hint: "prkdb status", retryable: true });

/** @param {Options} options of a request whose response did not arrive */
const lostResponse = ({ method }) =>
  method ? new ApiError({ code: "unknown_outcome", message: "The node does not respond. The change may have been made, so check before you repeat it." }) : noAnswer();

/** @param {Query} query */
export function search(query) {
  const given = Object.entries(query).filter(([, value]) => (value ?? "") !== "");
  return given.length ? `?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}` : "";
}

/** @param {string} name */
export const collectionPath = (name) => `collections/${encodeURIComponent(name)}`;

/** @type {(path: string, query?: Query, options?: Options) => Promise<Response>} */
export async function request(path, query = {}, options = {}) {
  const token = sessionStorage.getItem(TOKEN);
  const authorization = token ? `Bearer ${token}` : inMemory.authorization;
  const headers = { ...(authorization && { Authorization: authorization }), ...options.headers };
  const response = await fetch(`v1/${path}${search({ ...query, ints: "string" })}`, { ...options, headers }).catch(() => {
    throw lostResponse(options);
  });
  if (response.ok) return response;
  const other = { code: "http", message: `The response has status ${response.status}.`, retryable: response.status >= 500 };
  const error = (await response.json().catch(() => null))?.error;
  // Without an error document, the status comes from a proxy.
  throw !error && options.method && response.status >= 500 ? lostResponse(options) : new ApiError(error ?? other);
}

/** @type {<T>(path: string, query?: Query, options?: Options) => Promise<T>} */
export async function call(path, query, options = {}) {
  const limit = AbortSignal.timeout(options.method ? CHANGE_MS_MAX : READ_MS_MAX);
  const response = await request(path, query, { ...options, signal: options.signal ? AbortSignal.any([limit, options.signal]) : limit });
  return response.json().catch(() => Promise.reject(lostResponse(options)));
}

/**
 * Yields the server-sent events of each chunk, with their data unparsed. `EventSource` cannot send a token.
 * @param {string} path
 * @param {Query} query
 * @param {AbortSignal} signal
 */
export async function* events(path, query, signal) {
  const response = await request(path, query, { signal, headers: { Accept: "text/event-stream" } });
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk; (chunk = await reader?.read()) && !chunk.done; ) {
    const blocks = (rest + chunk.value).split("\n\n");
    rest = blocks.pop() ?? "";
    const parts = blocks.map((block) => block.split("\ndata: "));
    yield parts.filter(([head]) => head.startsWith("id: ")).map(([head, data]) => ({ id: head.slice(4), data }));
    const failed = parts.find(([head]) => head === "event: error");
    if (failed) throw new ApiError(JSON.parse(failed[1]).error);
  }
}

/** @param {string} text */
export const base64 = (text) => btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));
