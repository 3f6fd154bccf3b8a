// The banner above every page, and the list of all problems: the member's findings, and a scan of the other kinds.

import { errorText, isOutOfReach, listAll, repeat } from "./api.js";
import { backupProblems, readBackups } from "./backups.js";
import { status, workloads } from "./cluster.js";
import { h, notice, update } from "./dom.js";
import { counted, diagnose, findingsOf } from "./health.js";
import { fullName, KIND, KINDS, pageUrl, subjectPage } from "./kinds.js";
import { namespaceControl } from "./resources.js";
import { PagedList, table } from "./table.js";

const BANNER_LINES_MAX = 3;
/** The tone of each severity, and the words for each tone. */
const TONES = new Map([["alarm", "bad"], ["warning", "warn"], ["notice", "muted"]]);
const WORDS = new Map([["bad", "Failing"], ["warn", "Warning"], ["muted", "Notice"]]);
/** A kind rests this many times as long as its scans take, which bounds the load on a large cluster. */
const REST_FACTOR = 20;
const REST_MS_MIN = 5000;
const REST_MS_MAX = 60_000;

/**
 * @typedef {{problems: Problem[], gap?: string, error?: string}} Scan
 * @typedef {{title: string, scan: () => Promise<Scan>, dueMs?: number, tookMs?: number, found?: Scan}} Source
 */

const forever = new AbortController().signal;

/** @type {(kind: Kind) => Promise<Scan>} */
async function scanKind(kind) {
  /** @type {{items: KubeObject[], namespace: string}} */
  const { items, namespace } = await listAll(kind, forever);
  const problems = items.flatMap((object) => {
    const { tone, reasons } = diagnose(kind.name, object);
    if (!reasons.length) return [];
    return [{ tone, reasons, subject: `${kind.name} ${fullName(object.metadata)}`, href: pageUrl(kind, object.metadata) }];
  });
  return { problems, gap: namespace && "other namespaces" };
}

/** @type {() => Promise<Scan>} */
async function scanBackups() {
  const { records, isComplete } = await readBackups(forever);
  return { problems: backupProblems(records), gap: isComplete ? "" : "Backup objects" };
}

/** @type {Source[]} */
const SOURCES = [
  ...KINDS.filter((kind) => kind.isScanned).map((kind) => ({ title: kind.title, scan: () => scanKind(kind) })),
  { title: "Backups", scan: scanBackups },
];

/** Scans one source at a time, because a browser has only six connections. */
async function scanDue() {
  for (const source of SOURCES) {
    const startMs = performance.now();
    if (document.hidden || startMs < (source.dueMs ?? 0)) continue;
    let restMs = REST_MS_MIN;
    try {
      source.found = await source.scan();
      const tookMs = performance.now() - startMs;
      // One slow scan may be a stall, so the faster of the last two counts.
      restMs = Math.max(restMs, REST_FACTOR * Math.min(tookMs, source.tookMs ?? 0));
      source.tookMs = tookMs;
    } catch (error) {
      if (isOutOfReach(error)) restMs = REST_MS_MAX;
      source.found = isOutOfReach(error) ? { problems: [], gap: source.title } : { problems: [], error: errorText(error) };
    }
    source.dueMs = performance.now() + Math.min(restMs, REST_MS_MAX);
  }
}

/** @type {(finding: Finding) => Problem} */
function fromFinding({ severity, subject, message, remedy, namespace, pod }) {
  const page = pod ? { href: pageUrl(KIND.Pod, { namespace, name: pod }) } : {};
  return { ...subjectPage(subject), ...page, tone: TONES.get(severity) ?? "warn", reasons: [message, remedy].filter(Boolean) };
}

/** Returns what the member has found. The status repeats the problems of workloads, but without their pods. */
function reported() {
  const ofWorkloads = workloads.value?.problems ?? [];
  const known = new Set(ofWorkloads.map(({ code, subject }) => `${code} ${subject}`));
  const others = status.value ? findingsOf(status.value).filter(({ code, subject }) => !known.has(`${code} ${subject}`)) : [];
  return [...others, ...ofWorkloads].map(fromFinding);
}

/** Returns the problems and notices, the worst first. A failed check is a problem, so that silence never looks like health. */
function current() {
  const failed = [status, workloads].find(({ error }) => error && !isOutOfReach(error));
  const error = failed ? errorText(failed.error) : SOURCES.find(({ found }) => found?.error)?.found?.error;
  const all = [...reported(), ...SOURCES.flatMap(({ found }) => found?.problems ?? [])];
  if (error) all.unshift({ tone: "bad", subject: "Health check failed", href: "#/problems", reasons: [error] });
  const order = [...WORDS.keys()];
  return all.sort((a, b) => order.indexOf(a.tone) - order.indexOf(b.tone));
}

/** @param {Problem} problem */
const needsPerson = ({ tone }) => tone !== "muted";

/** Returns what was not checked. */
function gaps() {
  const scanned = SOURCES.flatMap(({ found }) => found?.gap || []);
  const reported = [isOutOfReach(status.error) && "Members", isOutOfReach(workloads.error) && "Workloads", workloads.value?.allNamespaces === false && "other namespaces"];
  return [...new Set([...reported.filter(Boolean), ...scanned])];
}

/** Starts the scan, and returns the banner. It is empty while there is no problem. */
export function banner() {
  const element = h("aside", { "aria-label": "Problems" });
  repeat(forever, 500, scanDue);
  addEventListener("namespacechange", () => SOURCES.forEach((source) => (source.dueMs = 0)));
  repeat(forever, 500, async () => {
    const all = current().filter(needsPerson);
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
    h("span", { class: tone }, WORDS.get(tone) ?? ""),
    h("div", {}, ...reasons.map((reason) => h("p", {}, reason))),
  ];
  /** @type {PagedList<Problem>} */
  const list = new PagedList(({ subject, reasons }) => [subject, ...reasons].join(" "), (page) => table(["Name", "Status", "Reasons"], page.map(row)));
  const [verdict, control] = [h("div", { class: "stack" }), namespaceControl()];
  const drawing = repeat(signal, 500, async () => {
    const [all, unchecked, omitted] = [current(), gaps(), workloads.value?.omitted];
    const isComplete = SOURCES.every(({ found }) => found) && [status, workloads].every(({ value, error }) => value || error);
    if (all.length || isComplete) list.set(all);
    control.hidden = workloads.value?.allNamespaces !== false;
    const isFine = isComplete && !all.some(needsPerson);
    const canJudge = workloads.value?.allNamespaces || workloads.value?.namespaces.length;
    update(verdict, [
      ...(isFine && canJudge ? [notice(unchecked.length ? "" : "good", "No problems found.")] : []),
      ...(omitted ? [notice("warn", `${counted(omitted, "more problem")} of workloads cannot be shown.`)] : []),
      ...(unchecked.length ? [h("p", { class: "muted" }, `Not checked, because forbidden or not served: ${unchecked.join(", ")}.`)] : []),
    ]);
  });
  return [drawing, verdict, control, list.element];
}
