// The latest answers about the whole cluster, which every page shares.

import { isOutOfReach, json, repeat } from "./api.js";
import { isPresent } from "./health.js";

const FORBIDDEN_PAUSE_MS = 60_000;

/**
 * The latest answer or error. A failed request clears the answer, so that an old one never passes for current.
 * @template T
 * @typedef {{value?: T, error?: unknown}} Feed
 */

/** @type {Feed<ClusterStatus>} */
export const status = {};
/** @type {Feed<Workloads>} */
export const workloads = {};

/** @type {(feed: Feed<unknown>, path: string, pauseMs: number) => void} */
function follow(feed, path, pauseMs) {
  const { signal } = new AbortController();
  let dueMs = 0;
  repeat(signal, pauseMs, async () => {
    if (document.hidden) feed.value = undefined;
    if (document.hidden || performance.now() < dueMs) return;
    try {
      Object.assign(feed, { value: await json(path, signal), error: undefined });
    } catch (error) {
      Object.assign(feed, { value: undefined, error });
      if (isOutOfReach(error)) dueMs = performance.now() + FORBIDDEN_PAUSE_MS;
    }
  });
}

/** Keeps the feeds current for as long as the tab is open. */
export function startFollowing() {
  follow(status, "/engenho/v1/status", 500);
  follow(workloads, "/apis/status.engenho.io/workloads", 2000);
}

/** Returns why the cluster gives no answer, if it gives none. A user who may not read the status has only the workloads. */
export function silence() {
  const { error } = isOutOfReach(status.error) ? workloads : status;
  return isOutOfReach(error) ? undefined : error;
}

/**
 * Returns true if the machine is dead or has been removed. What it last reported is then not known to be true.
 * @param {unknown} name
 */
export function isDown(name) {
  const named = status.value?.members.filter((member) => member.name === name) ?? [];
  if (named.length) return !named.some((member) => isPresent(member) && member.state !== "dead");
  return workloads.value?.downNodes?.some((node) => node === name) ?? false;
}

/**
 * Like `isDown`, for the name of a member. The status no longer lists a removed one, but a Node need not be a member.
 * @param {string} name
 */
export const isMemberDown = (name) => isDown(name) || status.value?.members.every((member) => member.name !== name) === true;
