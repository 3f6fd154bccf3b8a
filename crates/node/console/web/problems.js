// The scan for problems, the banner above every page, and the list of all problems.

import { errorText, isOutOfReach, json, listAll, repeat } from "./api.js";
import { backupProblems, readBackups } from "./backups.js";
import { h, notice, update } from "./dom.js";
import { clusterProblems, counted, diagnose, isSuperseded } from "./health.js";
import { fullName, KINDS, pageUrl } from "./kinds.js";
import { namespaceControl } from "./resources.js";
import { PagedList, table } from "./table.js";

const BANNER_LINES_MAX = 3;
/** A kind rests this many times as long as its scans take, which bounds the load on a large cluster. */
const REST_FACTOR = 20;
const REST_MS_MAX = 60_000;

/**
 * @typedef {{problems: Problem[], gap?: string, error?: string}} Finding
 * @typedef {{title: string, scan: () => Promise<Finding>, restMs: number, dueMs?: number, tookMs?: number, found?: Finding}} Source
 */

const forever = new AbortController().signal;

/** @type {(kind: Kind) => Promise<Finding>} */
async function scanKind(kind) {
  /** @type {{items: KubeObject[], namespace: string}} */
  const { items, namespace } = await listAll(kind, forever);
  const problems = items.flatMap((object) => {
    const { tone, reasons } = diagnose(kind.name, object);
    if (!reasons.length || isSuperseded(kind.name, object, items)) return [];
    return [{ tone, reasons, subject: `${kind.name} ${fullName(object.metadata)}`, href: pageUrl(kind, object.metadata) }];
  });
  return { problems, gap: namespace && "other namespaces" };
}

/** @type {() => Promise<Finding>} */
async function scanBackups() {
  const { records, isComplete } = await readBackups(forever);
  return { problems: backupProblems(records), gap: isComplete ? "" : "Backup objects" };
}

/** @type {Source[]} */
const SOURCES = [
  { title: "Members", restMs: 1000, scan: async () => ({ problems: clusterProblems(await json("/engenho/v1/status", AbortSignal.timeout(10_000))) }) },
  ...KINDS.filter((kind) => kind.isScanned).map((kind) => ({ title: kind.title, restMs: 5000, scan: () => scanKind(kind) })),
  { title: "Backups", restMs: 5000, scan: scanBackups },
];

/**
 * Scans one source at a time, because a browser has only six connections.
 * @param {Source[]} sources
 */
async function scanDue(sources) {
  for (const source of sources) {
    const startMs = performance.now();
    if (document.hidden || startMs < (source.dueMs ?? 0)) continue;
    let restMs = source.restMs;
    try {
      source.found = await source.scan();
      const tookMs = performance.now() - startMs;
      // One slow scan may be a stall, so the faster of the last two counts.
      if (source !== SOURCES[0]) restMs = Math.max(restMs, REST_FACTOR * Math.min(tookMs, source.tookMs ?? 0));
      source.tookMs = tookMs;
    } catch (error) {
      if (isOutOfReach(error)) restMs = REST_MS_MAX;
      source.found = isOutOfReach(error) ? { problems: [], gap: source.title } : { problems: [], error: errorText(error) };
    }
    source.dueMs = performance.now() + Math.min(restMs, REST_MS_MAX);
  }
}

/** Returns the problems, the worst first. A failed scan is one too, so that silence never looks like health. */
function current() {
  const error = SOURCES.find(({ found }) => found?.error)?.found?.error;
  const all = SOURCES.flatMap(({ found }) => found?.problems ?? []);
  if (error) all.push({ tone: "bad", subject: "Health check failed", href: "#/problems", reasons: [error] });
  return all.sort((a, b) => Number(b.tone === "bad") - Number(a.tone === "bad"));
}

/** Starts the scan, and returns the banner. It is empty while there is no problem. */
export function banner() {
  const element = h("aside", { "aria-label": "Problems" });
  // The members have their own loop, because lists are slow while a quorum is being lost.
  for (const sources of [SOURCES.slice(0, 1), SOURCES.slice(1)]) repeat(forever, 500, () => scanDue(sources));
  addEventListener("namespacechange", () => SOURCES.forEach((source) => (source.dueMs = 0)));
  repeat(forever, 500, async () => {
    const all = current();
    const lines = all.slice(0, BANNER_LINES_MAX).map(({ subject, href, reasons }) => h("li", {}, h("a", { href }, subject), " ", reasons[0]));
    const head = h("div", { class: "bar" }, h("b", { role: "status" }, counted(all.length, "problem")), h("a", { href: "#/problems" }, "Show all"));
    update(element, all.length ? [h("div", { class: `notice banner ${all[0].tone}` }, head, h("ul", {}, ...lines))] : []);
  });
  return element;
}

/** @type {View} */
export function problems(signal) {
  /** @param {Problem} problem */
  const row = ({ tone, subject, href, reasons }) => [
    h("a", { href }, subject),
    h("span", { class: tone }, tone === "bad" ? "Failing" : "Warning"),
    h("div", {}, ...reasons.map((reason) => h("p", {}, reason))),
  ];
  /** @type {PagedList<Problem>} */
  const list = new PagedList(({ subject, reasons }) => [subject, ...reasons].join(" "), (page) => table(["Name", "Status", "Reasons"], page.map(row)));
  const [verdict, control] = [h("div", { class: "stack" }), namespaceControl()];
  const drawing = repeat(signal, 500, async () => {
    const [all, gaps] = [current(), [...new Set(SOURCES.flatMap(({ found }) => found?.gap || []))]];
    const isComplete = SOURCES.every(({ found }) => found);
    if (all.length || isComplete) list.set(all);
    control.hidden = !SOURCES.find(({ title }) => title === "Pods")?.found?.gap;
    update(verdict, [
      ...(isComplete && !all.length ? [notice(gaps.length ? "" : "good", "No problems found.")] : []),
      ...(gaps.length ? [h("p", { class: "muted" }, `Not checked, because forbidden or not served: ${gaps.join(", ")}.`)] : []),
    ]);
  });
  return [drawing, verdict, control, list.element];
}
