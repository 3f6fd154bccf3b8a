// Requests to the cluster through `engenho ui`, and their repetition.

import { h, notice, update } from "./dom.js";
import { collectionUrl } from "./kinds.js";

/** Time allowed for an answer. Only the body of a watch or a log may take longer. */
const ANSWER_MS = 10_000;
const NO_ANSWER = "The cluster did not answer in time.";

/** The latest read got a replica's last known state, because the current one was unavailable. */
let isStale = false;

export class ApiError extends Error {
  /**
   * @param {string} message
   * @param {number} status
   */
  constructor(message, status) {
    super(message);
    this.status = status;
  }
}

/** @param {unknown} error */
export const errorText = (error) => (error instanceof Error ? error.message : String(error));

/**
 * Returns true if the user may not read the resource, or the cluster does not serve it.
 * @param {unknown} error
 */
export const isOutOfReach = (error) => error instanceof ApiError && [403, 404].includes(error.status);

/**
 * Sends a request. Without a quorum, a read of objects asks for the last known state, and the event `stalechange` says so.
 * @param {string} path
 * @param {AbortSignal} signal
 * @param {{accept?: string, body?: string}} options
 */
export async function request(path, signal, { accept = "application/json", body } = {}) {
  const headers = { accept, authorization: `Bearer ${sessionStorage.getItem("token")}` };
  /** @param {string} url */
  const send = async (url) => {
    const deadline = new AbortController();
    const timer = setTimeout(() => deadline.abort(new Error(NO_ANSWER)), ANSWER_MS);
    try {
      const response = await fetch(url, { method: body ? "POST" : "GET", headers, body, signal: AbortSignal.any([signal, deadline.signal]) });
      if (response.ok && /[?&](watch|follow)=/.test(url)) clearTimeout(timer);
      return response;
    } catch (cause) {
      const isLate = deadline.signal.aborted || signal.reason?.name === "TimeoutError";
      throw new Error(isLate ? NO_ANSWER : "`engenho ui` does not answer. Is it still running?", { cause });
    }
  };
  let response = await send(path);
  if (!body && /^\/apis?\//.test(path) && !/resourceVersion=|\/proxy\/|\/log\?|^\/apis\/status\./.test(path)) {
    const wasStale = isStale;
    if (response.status === 503) {
      response = await send(`${path}${path.includes("?") ? "&" : "?"}resourceVersion=0`);
      isStale ||= response.ok;
    } else if (response.ok) {
      isStale = false;
    }
    if (isStale !== wasStale) dispatchEvent(new CustomEvent("stalechange", { detail: isStale }));
  }
  if (!response.ok) throw new ApiError((await response.json().catch(() => ({}))).message ?? `${path}: ${response.statusText}`, response.status);
  return response;
}

/** @param {Parameters<typeof request>} parameters */
export const json = async (...parameters) => (await request(...parameters)).json();

/**
 * Lists a kind in all namespaces. If that is forbidden, lists it in the chosen namespace and returns that too.
 * @type {(kind: Kind, signal: AbortSignal, namespace?: string) => Promise<{items: any[], namespace: string}>}
 */
export async function listAll(kind, signal, namespace = "") {
  const [items, query] = [/** @type {unknown[]} */ ([]), new URLSearchParams({ limit: "500" })];
  try {
    do {
      const page = await json(`${collectionUrl(kind, namespace)}?${query}`, signal);
      for (const item of page.items ?? []) items.push(item);
      query.set("continue", page.metadata?.continue ?? "");
    } while (query.get("continue"));
    return { items, namespace };
  } catch (error) {
    const chosen = sessionStorage.getItem("namespace");
    if (isOutOfReach(error) && kind.isNamespaced && chosen && !namespace) return listAll(kind, signal, chosen);
    throw error;
  }
}

/**
 * Yields the text of a response as it arrives.
 * @param {Response} response
 * @returns {AsyncGenerator<string>}
 */
export async function* chunks(response) {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let next; (next = await reader?.read())?.value !== undefined; ) yield next?.value ?? "";
  } finally {
    await reader?.cancel();
  }
}

/**
 * Runs a task again and again, with a pause. Returns an element that shows its error until it succeeds or calls `recovered`.
 * @param {AbortSignal} signal
 * @param {number} pauseMs
 * @param {(recovered: () => void) => Promise<void>} task
 */
export function repeat(signal, pauseMs, task) {
  const problem = h("div", { role: "alert" });
  const recovered = () => update(problem, []);
  const run = async () => {
    if (signal.aborted) return;
    try {
      await task(recovered);
      recovered();
      setTimeout(run, pauseMs);
    } catch (error) {
      if (!signal.aborted) update(problem, [notice("bad", errorText(error))]);
      setTimeout(run, Math.min(pauseMs, 2000));
    }
  };
  run();
  return problem;
}
