// Live lists of Kubernetes objects, with the columns of `kubectl get`.

import { chunks, json, repeat, request } from "./api.js";
import { age, h, state } from "./dom.js";
import { PagedList, table } from "./table.js";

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
 * @param {string} plural
 * @param {Table["columnDefinitions"]} columns
 * @param {TableRow[]} rows
 */
function render(plural, columns, rows) {
  const shown = [...columns.entries()].filter(([, column]) => !column.priority || WIDE.includes(column.name));
  const skip = plural === "nodes" ? 1 : 0;
  const body = rows.map(({ cells, object: { metadata, lastTimestamp } }) => {
    const texts = shown.map(([at, { name }]) => {
      const text = String(cells[at] ?? "");
      if (name === "Age" || name === "Last Seen") return age(Date.parse(lastTimestamp ?? metadata.creationTimestamp));
      if (name === "Name" && plural === "pods") return h("a", { href: `#/pods/${metadata.namespace}/${metadata.name}` }, text);
      return ["Status", "Type", "Programmed"].includes(name) ? state(text) : text;
    });
    return [metadata.namespace ?? "", ...texts].slice(skip);
  });
  return table(["Namespace", ...shown.map(([, column]) => column.name)].slice(skip), body);
}

/**
 * @param {AbortSignal} signal
 * @param {{api: string, plural: string, namespace: string, fields?: string}} collection
 * @param {Child[]} controls
 * @returns {Child[]}
 */
export function liveTable(signal, { api, plural, namespace, fields = "" }, controls = []) {
  /** @type {Map<string, TableRow>} */
  const rows = new Map();
  /** @type {Table["columnDefinitions"] | undefined} */
  let columns;
  /** @type {PagedList<TableRow>} */
  const list = new PagedList((row) => `${row.object.metadata.namespace ?? ""} ${row.cells.join(" ")}`, (page) => render(plural, columns ?? [], page), controls);
  /** @param {TableRow} row */
  const order = ({ object: { metadata } }) => (plural === "events" ? -metadata.resourceVersion : `${metadata.namespace} ${metadata.name}`);
  const draw = async () => {
    const keyed = [...rows.values()].map((row) => ({ row, key: order(row) }));
    if (columns) list.set(keyed.sort((a, b) => (a.key < b.key ? -1 : 1)).map(({ row }) => row));
  };
  const query = new URLSearchParams({ fieldSelector: fields, includeObject: plural === "events" ? "Object" : "Metadata" });
  const url = `/${api}/${namespace && `namespaces/${encodeURIComponent(namespace)}/`}${plural}?${query}`;
  const watching = repeat(signal, 1000, (recovered) =>
    mirror(url, signal, rows, (listed) => {
      columns = listed.columnDefinitions;
      recovered();
      draw();
    }),
  );
  return [watching, repeat(signal, 500, draw), list.element];
}

/**
 * Returns a view with a tab for each kind.
 * @param {Record<string, string>} kinds The API path of each.
 * @returns {View}
 */
export const resources = (kinds) => (signal, [view, wanted]) => {
  const names = Object.keys(kinds);
  const kind = names.find((name) => name.toLowerCase() === wanted) ?? names[0];
  const tabs = names.map((name) => h("a", { href: `#/${view}/${name.toLowerCase()}`, "aria-current": name === kind ? "page" : "false" }, name));
  const namespace = kind === "Nodes" ? "" : sessionStorage.getItem("namespace") ?? "";
  const input = h("input", { value: namespace, placeholder: "all", size: 14 });
  input.onchange = () => {
    sessionStorage.setItem("namespace", input.value.trim().toLowerCase());
    setTimeout(() => dispatchEvent(new Event("hashchange")));
  };
  const controls = kind === "Nodes" ? [] : [h("label", {}, "Namespace", input)];
  const list = liveTable(signal, { api: kinds[kind], plural: kind.toLowerCase(), namespace }, controls);
  return names.length > 1 ? [h("nav", { "aria-label": "Kinds" }, ...tabs), ...list] : list;
};
