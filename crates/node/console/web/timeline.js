// The timeline of `engenho history`, and the last logs of failed and deleted pods.

import { isOutOfReach, json, repeat } from "./api.js";
import { age, h, notice, update } from "./dom.js";
import { fullName, KIND, link, pageUrl } from "./kinds.js";
import { recall, remember } from "./place.js";
import { namespaceControl } from "./resources.js";
import { PagedList, section, table } from "./table.js";

const API = "/apis/status.engenho.io";
const PERIODS = { "7 days": 168, "24 hours": 24, "12 hours": 12, "1 hour": 1, All: Infinity };
const REFRESH_MS = 10_000;
/** Reading stops at either limit. */
const [ENTRIES_MAX, PAGES_MAX] = [1000, 5];

/** @param {TimelineEntry} entry */
function row({ timeMs, user, object, subject, summary, details = [], moreChanges, event, undo }) {
  const lines = details.length ? [...details, ...(moreChanges ? [`and ${moreChanges} more`] : [])] : [summary];
  const tone = event?.type === "Warning" ? "warn" : "";
  const change = h("div", {}, ...lines.map((line) => h("span", { class: `reason ${tone}` }, line)), undo ? h("code", { class: "muted" }, `Undo: ${undo}`) : "");
  const [, ...group] = object.resource.split(".");
  const kind = Object.hasOwn(KIND, object.kind) && KIND[object.kind].api.split("/").slice(1, -1).join() === group.join(".") ? KIND[object.kind] : undefined;
  const page = kind && object.name ? h("a", { href: `${pageUrl(kind, object)}/history` }, subject) : subject;
  return [new Date(timeMs).toLocaleString(), h("span", { class: "user" }, user), object.namespace, page, change];
}

/**
 * Shows the timeline of the cluster, of a namespace or of an object.
 * @type {(signal: AbortSignal, selector: Record<string, string>, controls?: Child[]) => Child[]}
 */
export function timeline(signal, selector, controls = []) {
  const period = h("select", {}, ...Object.keys(PERIODS).map((name) => h("option", {}, name)));
  const routine = h("input", { type: "checkbox" });
  ({ index: period.selectedIndex, all: routine.checked } = recall("period") ?? { index: 0, all: false });
  const own = [h("label", {}, "Period", period), selector.name ? "" : h("label", {}, routine, "Routine work of controllers")];
  /** @param {TimelineEntry} entry */
  const textOf = ({ user, object, subject, summary, details = [] }) => [user, object.namespace, subject, summary, ...details].join(" ");
  const list = new PagedList(textOf, (entries) => table(["Time", "Who", "Namespace", "Object", "Change"], entries.map(row)), [...controls, ...own], "timeline");
  const [problem, notes] = [h("div"), h("div", { class: "stack" })];
  let current = new AbortController();
  const follow = () => {
    current.abort();
    current = new AbortController();
    const until = AbortSignal.any([signal, current.signal]);
    const read = async () => {
      const sinceMs = Math.max(0, Date.now() - Object.values(PERIODS)[period.selectedIndex] * 3_600_000);
      const query = new URLSearchParams({ ...selector, sinceMs: String(sinceMs), all: String(routine.checked) });
      /** @type {Timeline} */
      const { entries, warnings, completeSinceMs = 0, next } = await json(`${API}/timeline?${query}`, until);
      let more = next;
      for (let pages = 1; more && pages < PAGES_MAX && entries.length < ENTRIES_MAX; pages++) {
        query.set("next", more);
        /** @type {Timeline} */
        const page = await json(`${API}/timeline?${query}`, until);
        entries.push(...page.entries);
        more = page.next;
      }
      list.set(entries);
      const start = completeSinceMs > sinceMs ? `The history of objects is complete since ${new Date(completeSinceMs).toLocaleString()}.` : "";
      update(notes, [...warnings.map((text) => notice("warn", text)), h("p", { class: "muted" }, more ? "There are earlier entries: see `engenho history --until TIME`." : start)]);
    };
    problem.replaceChildren(repeat(until, REFRESH_MS, read));
  };
  period.onchange = routine.onchange = () => {
    remember("period", { index: period.selectedIndex, all: routine.checked });
    follow();
  };
  follow();
  return [problem, notes, list.element];
}

/**
 * Shows the last log of a pod, or without a name the namespace's pods that have one.
 * @type {(signal: AbortSignal, namespace: string, pod?: string) => Child}
 */
export function lastLogs(signal, namespace, pod = "") {
  const output = h("div", { class: "stack" });
  const problem = repeat(signal, REFRESH_MS, async () => {
    /** @type {LastLogs} */
    const { pods, unreachable } = await json(`${API}/lastlogs?${new URLSearchParams({ namespace, pod })}`, signal).catch((error) => {
      if (isOutOfReach(error)) return { pods: [], unreachable: [] };
      throw error;
    });
    const rows = pods.map(({ name, node, keptMs }) => [h("a", { href: `${pageUrl(KIND.Pod, { namespace, name })}/history` }, name), link("Node", { name: node }), age(keptMs)]);
    const logs = pods.flatMap(({ name, node, keptMs, log = "" }) => [
      h("h2", {}, "Last log"),
      h("p", { class: "muted" }, `${fullName({ namespace, name })} failed or was deleted ${age(keptMs)} ago on ${node}.`),
      h("pre", { class: "panel", tabindex: 0 }, log),
    ]);
    const missing = unreachable.length ? notice("warn", `The last logs on these nodes are out of reach: ${unreachable.join(", ")}`) : "";
    update(output, [missing, ...(pod ? logs : section("Last logs of failed and deleted pods", ["Name", "Node", "Age"], rows))]);
  });
  return h("div", { class: "stack" }, problem, output);
}

/** @type {View} */
export function historyPage(signal) {
  const namespace = sessionStorage.getItem("namespace") ?? "";
  return [...timeline(signal, { namespace }, [namespaceControl()]), namespace ? lastLogs(signal, namespace) : ""];
}
