// The page of one object: its trouble, facts, usage, conditions, pods, Events, history and YAML.

import { ApiError, json, repeat, request } from "./api.js";
import { isDown } from "./cluster.js";
import { age, h, MACHINE_DOWN, notice, state, tabs, tile, update } from "./dom.js";
import { conditions, containerFaults, diagnose, replicas } from "./health.js";
import { collectionUrl, fullName, KIND, link, pageUrl } from "./kinds.js";
import { explanation, logs, podSections } from "./pod.js";
import { liveTable } from "./resources.js";
import { section } from "./table.js";
import { lastLogs, timeline } from "./timeline.js";
import { charts } from "./usage.js";
import { followStorage } from "./volumes.js";

/** @type {(kind: string, object: KubeObject, volumeState?: string) => Child} */
function facts(kind, object, volumeState) {
  const { metadata: { namespace, creationTimestamp, deletionTimestamp, ownerReferences }, spec = {}, status = {} } = object;
  const [count, owner] = [replicas(kind, object), ownerReferences?.[0]];
  const nodeState = kind === "Node" && (status.conditions?.some((one) => one.type === "Ready" && one.status === "True") ? "Ready" : "NotReady");
  const isGone = isDown(kind === "Node" ? object.metadata.name : spec.nodeName) && status.phase !== "Succeeded";
  const phase = isGone ? MACHINE_DOWN : deletionTimestamp ? "Terminating" : nodeState || volumeState || (containerFaults(object)[0]?.reason ?? status.reason ?? status.phase);
  const all = {
    Status: phase && state(phase),
    Ready: count && state(`${count.ready}/${count.wanted}`),
    Scheduling: spec.unschedulable && "Cordoned",
    Node: link("Node", { name: spec.nodeName }),
    IP: status.podIP ?? spec.clusterIP,
    Schedule: spec.schedule,
    Capacity: (status.capacity ?? spec.capacity)?.storage,
    "Storage class": link("StorageClass", { name: spec.storageClassName }),
    Volume: link("PersistentVolume", { name: spec.volumeName }),
    Claim: spec.claimRef && link("PersistentVolumeClaim", spec.claimRef, fullName(spec.claimRef)),
    Owner: owner && link(owner.kind, { ...owner, namespace }, `${owner.kind} ${owner.name}`),
    Age: age(Date.parse(creationTimestamp)),
  };
  return h("div", { class: "tiles facts" }, ...Object.entries(all).flatMap(([label, value]) => (value ? [tile(label, value)] : [])));
}

/** @type {(kind: string, object: KubeObject) => Child[]} */
function conditionSection(kind, object) {
  const all = conditions(kind, object).sort((a, b) => Number(b.hasFailed) - Number(a.hasFailed));
  const rows = all.map(({ type, status, hasFailed, reason = "", message = "", lastTransitionTime: since }) => {
    return [type, h("span", { class: hasFailed ? "bad" : "" }, status), reason, message, since ? age(Date.parse(since)) : ""];
  });
  return section("Conditions", ["Condition", "Status", "Reason", "Message", "Since"], rows);
}

/**
 * Returns the selectors of an object's pods, if it has any.
 * @type {(kind: Kind, object: KubeObject) => {fields?: string, labels?: string} | undefined}
 */
function podSelector(kind, { metadata, spec: { selector = {} } = {} }) {
  if (kind === KIND.Node) return { fields: `spec.nodeName=${metadata.name}` };
  if (kind !== KIND.Service && kind.view !== "Workloads") return undefined;
  const { matchLabels = {}, matchExpressions = [] } = kind === KIND.Service ? { matchLabels: selector } : selector;
  const terms = [
    ...Object.entries(matchLabels).map(([key, value]) => `${key}=${value}`),
    ...matchExpressions.map(({ key, operator, values }) => ({ Exists: key, DoesNotExist: `!${key}` })[operator] ?? `${key} ${operator.toLowerCase()} (${values})`),
  ];
  return terms.length ? { labels: terms.join(",") } : undefined;
}

/** @type {(signal: AbortSignal, kind: Kind, url: string, namespace: string, name: string) => Child[]} */
function overview(signal, kind, url, namespace, name) {
  const [summary, pending, related, gone] = [0, 1, 2, 3].map(() => h("div", { class: "stack" }));
  /** @type {Map<string, TableRow>} */
  const pods = new Map();
  const storageOf = followStorage(signal, kind);
  const problem = repeat(signal, 2000, async () => {
    /** @type {KubeObject} */
    const object = await json(url, signal).catch((error) => {
      if (error instanceof ApiError && error.status === 404) {
        [summary, pending].forEach((part) => update(part, []));
        if (kind === KIND.Pod && !gone.hasChildNodes()) gone.append(lastLogs(signal, namespace, name));
        gone.style.display = "";
      }
      throw error;
    });
    gone.style.display = "none";
    const [storage, own] = [await storageOf(object), diagnose(kind.name, object)];
    const { tone, reasons } = storage?.volume && !own.reasons.length ? diagnose("Volume", storage.volume) : own;
    const [selector, isPod] = [podSelector(kind, object), kind === KIND.Pod];
    const podUsage = () => (pods.size ? charts("Pod", [...pods.values()].map((row) => fullName(row.object.metadata)), []) : "");
    update(summary, [
      reasons.length ? notice(tone, ...reasons.map((reason) => h("span", { class: "reason" }, reason))) : "",
      facts(kind.name, object, storage?.state),
      ...(storage?.sections ?? []),
      object.spec?.nodeName || kind === KIND.Node ? charts(kind.name, [fullName(object.metadata)], [object]) : podUsage(),
      ...(isPod ? podSections(object) : []),
      ...conditionSection(kind.name, object),
    ]);
    if (!related.hasChildNodes()) {
      if (selector) related.append(h("h2", {}, "Pods"), ...liveTable(signal, { kind: KIND.Pod, namespace, rows: pods, ...selector }));
      if (isPod && object.spec?.nodeName) related.append(...logs(url, signal, object));
    }
    update(pending, isPod && !object.spec?.nodeName ? await explanation(fullName(object.metadata), signal) : []);
  });
  const events = liveTable(signal, { kind: KIND.Event, namespace, fields: `involvedObject.kind=${kind.name},involvedObject.name=${name}` });
  return [problem, gone, summary, pending, related, h("h2", {}, "Events"), ...events];
}

/**
 * Shows the server's YAML. Like kubectl, it hides the managed fields unless asked.
 * @type {(signal: AbortSignal, url: string) => Child[]}
 */
function yaml(signal, url) {
  const [pre, managed, copy] = [h("pre", { class: "panel yaml", tabindex: 0 }), h("input", { type: "checkbox" }), h("button", {}, "Copy")];
  let text = "";
  const draw = () => update(pre, [managed.checked ? text : text.replace(/(?<=\n) {2}managedFields:\n( {2}[- ][^\n]*\n)*/, "")]);
  managed.onchange = draw;
  copy.onclick = () => navigator.clipboard.writeText(pre.textContent ?? "");
  const problem = repeat(signal, 2000, async () => {
    text = await (await request(url, signal, { accept: "application/yaml" })).text();
    draw();
  });
  return [problem, h("div", { class: "bar" }, copy, h("label", {}, managed, "Managed fields")), pre];
}

/** @type {(signal: AbortSignal, kind: Kind, namespace: string, name: string) => Child[]} */
function changes(signal, kind, namespace, name) {
  const group = kind.api.split("/").slice(1, -1);
  const entries = timeline(signal, { kind: [kind.plural, ...group].join("."), namespace, name });
  return [kind === KIND.Pod ? lastLogs(signal, namespace, name) : "", ...entries];
}

/** @type {(signal: AbortSignal, kind: Kind, object: {namespace: string, name: string}, tab?: string) => Child[]} */
export function objectPage(signal, kind, { namespace, name }, tab) {
  const [url, page] = [`${collectionUrl(kind, namespace)}/${encodeURIComponent(name)}`, pageUrl(kind, { namespace, name })];
  const current = tab === "yaml" ? "YAML" : tab === "history" ? "Changes" : "Overview";
  const content = { YAML: () => yaml(signal, url), Changes: () => changes(signal, kind, namespace, name), Overview: () => overview(signal, kind, url, namespace, name) };
  return [tabs("Sections", { Overview: page, Changes: `${page}/history`, YAML: `${page}/yaml` }, current), ...content[current]()];
}
