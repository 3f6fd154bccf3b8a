// Live lists of Kubernetes objects, with the columns of `kubectl get`.

import { chunks, json, repeat, request } from "./api.js";
import { isDown, workloads } from "./cluster.js";
import { age, h, MACHINE_DOWN, state, tabs } from "./dom.js";
import { collectionUrl, KIND, KINDS, link } from "./kinds.js";
import { PagedList, table } from "./table.js";
import { followStates } from "./volumes.js";

const AS_TABLE = { accept: "application/json;as=Table;v=v1;g=meta.k8s.io" };
/** The columns of `-o wide` that are shown too. */
const WIDE = ["Node", "IP", "Internal-IP", "Images", "Count"];

/**
 * Lists and then watches a collection into `rows`, until the watch ends.
 * @param {string} url
 * @param {AbortSignal} signal
 * @param {Map<string, TableRow>} rows
 * @param {(listed: Table) => void} onListed
 */
async function mirror(url, signal, rows, onListed) {
  /** @type {Table} */
  const listed = await json(url, signal, AS_TABLE);
  rows.clear();
  listed.rows?.forEach((row) => rows.set(row.object.metadata.uid, row));
  onListed(listed);
  let rest = "";
  for await (const chunk of chunks(await request(`${url}&watch=1&resourceVersion=${listed.metadata.resourceVersion}`, signal, AS_TABLE))) {
    const lines = (rest + chunk).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) {
      /** @type {{type: string, object: Table}} */
      const { type, object } = JSON.parse(line);
      object.rows?.forEach((row) => (type === "DELETED" ? rows.delete(row.object.metadata.uid) : rows.set(row.object.metadata.uid, row)));
    }
  }
}

/**
 * @param {Kind} kind
 * @param {Table["columnDefinitions"]} columns
 * @param {TableRow[]} rows
 */
function render(kind, columns, rows) {
  const shown = [...columns.entries()].filter(([, column]) => !column.priority || WIDE.includes(column.name));
  const skip = kind.isNamespaced ? 0 : 1;
  const body = rows.map(({ cells, object: { metadata, lastTimestamp, involvedObject } }) => {
    const node = kind === KIND.Node ? metadata.name : cells[columns.findIndex(({ name }) => name === "Node")];
    const texts = shown.map(([at, { name }]) => {
      const text = String(cells[at] ?? "");
      if (name === "Age" || name === "Last Seen") return age(Date.parse(lastTimestamp ?? metadata.creationTimestamp));
      if (name === "Name") return link(kind.name, metadata, text);
      if (name === "Object" && involvedObject) return link(involvedObject.kind, involvedObject, text);
      if (name === "Status" && isDown(node) && !cells.includes("Completed")) return state(MACHINE_DOWN);
      if (name === "Ready" && isDown(node)) return "";
      if (name === "Ready" && !cells.includes("Completed")) {
        const desired = cells[columns.findIndex((column) => column.name === "Desired")];
        return state(desired === undefined ? text : `${text}/${desired}`);
      }
      return ["Status", "State", "Type", "Programmed"].includes(name) ? state(text) : text;
    });
    return [metadata.namespace ?? "", ...texts].slice(skip);
  });
  return table(["Namespace", ...shown.map(([, column]) => column.name)].slice(skip), body);
}

/**
 * @param {AbortSignal} signal
 * @param {{kind: Kind, namespace: string, fields?: string, labels?: string, rows?: Map<string, TableRow>}} collection
 * @param {Child[]} controls
 * @returns {Child[]}
 */
export function liveTable(signal, { kind, namespace, fields = "", labels = "", rows = new Map() }, controls = []) {
  const { plural } = kind;
  /** @type {Table["columnDefinitions"] | undefined} */
  let columns;
  /** @type {PagedList<TableRow>} */
  const list = new PagedList((row) => `${row.object.metadata.namespace ?? ""} ${row.cells.join(" ")}`, (page) => render(kind, columns ?? [], page), controls, plural);
  /** @param {TableRow} row */
  const order = ({ object: { metadata } }) => (plural === "events" ? -metadata.resourceVersion : `${metadata.namespace} ${metadata.name}`);
  const withState = followStates(signal, kind);
  const draw = async () => {
    const keyed = [...rows.values()].map((row) => ({ row: withState(row, columns ?? []), key: order(row) }));
    if (columns) list.set(keyed.sort((a, b) => (a.key < b.key ? -1 : 1)).map(({ row }) => row));
  };
  const query = new URLSearchParams({ fieldSelector: fields, labelSelector: labels, includeObject: plural === "events" ? "Object" : "Metadata" });
  const url = `${collectionUrl(kind, namespace)}?${query}`;
  const watching = repeat(signal, 1000, (recovered) =>
    mirror(url, signal, rows, (listed) => {
      columns = listed.columnDefinitions;
      recovered();
      draw();
    }),
  );
  return [watching, repeat(signal, 500, draw), list.element];
}

/** Chooses a namespace for a user who may not read all, unless she has chosen: her kubeconfig's, or else one of hers. */
export async function chooseReadableNamespace() {
  if (workloads.value?.allNamespaces !== false || "namespace" in sessionStorage) return;
  const readable = workloads.value.namespaces.map(({ name }) => name);
  const { namespace } = await json("/context", new AbortController().signal);
  sessionStorage.setItem("namespace", readable.includes(namespace) ? namespace : (readable[0] ?? namespace));
  dispatchEvent(new Event("namespacechange"));
}

/** Returns the field that chooses the namespace for all pages. */
export function namespaceControl() {
  const input = h("input", { value: sessionStorage.getItem("namespace") ?? "", placeholder: "all", size: 14 });
  input.onchange = () => {
    sessionStorage.setItem("namespace", input.value.trim().toLowerCase());
    setTimeout(() => dispatchEvent(new Event("namespacechange")));
  };
  return h("label", {}, "Namespace", input);
}

/**
 * A view with a tab for each of its kinds.
 * @type {View}
 */
export function resources(signal, [view, wanted]) {
  const kinds = KINDS.filter((kind) => kind.view.toLowerCase() === view);
  const kind = kinds.find(({ plural }) => plural === wanted) ?? kinds[0];
  const list = liveTable(signal, { kind, namespace: sessionStorage.getItem("namespace") ?? "" }, kind.isNamespaced ? [namespaceControl()] : []);
  const links = Object.fromEntries(kinds.map(({ title, plural }) => [title, `#/${view}/${plural}`]));
  return kinds.length > 1 ? [tabs("Kinds", links, kind.title), ...list] : list;
}
