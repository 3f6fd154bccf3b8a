// Requests to the cluster through `engenho ui`, and their repetition.

import { h, notice, update } from "./dom.js";

/** Moves the token from the URL to this tab's storage. */
export function takeToken() {
  if (location.hash.startsWith("#token=")) {
    sessionStorage.setItem("token", location.hash.slice("#token=".length));
    history.replaceState(null, "", "#/members");
  }
}

/**
 * @param {string} path
 * @param {AbortSignal} signal
 * @param {{accept?: string, body?: string}} options
 */
export async function request(path, signal, { accept = "application/json", body } = {}) {
  const headers = { accept, authorization: `Bearer ${sessionStorage.getItem("token")}` };
  const response = await fetch(path, { method: body ? "POST" : "GET", headers, body, signal }).catch((cause) => {
    throw new Error("`engenho ui` does not answer. Is it still running?", { cause });
  });
  if (!response.ok) throw new Error((await response.json().catch(() => ({}))).message ?? `${path}: ${response.statusText}`);
  return response;
}

/** @param {Parameters<typeof request>} parameters */
export const json = async (...parameters) => (await request(...parameters)).json();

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
      if (!signal.aborted) update(problem, [notice("bad", error instanceof Error ? error.message : String(error))]);
      setTimeout(run, Math.min(pauseMs, 2000));
    }
  };
  run();
  return problem;
}
