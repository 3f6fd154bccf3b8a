// The kinds that the console shows, with their API paths and their pages. `guard.rs` must allow each.

import { h } from "./dom.js";

const [CORE, APPS, BATCH, GATEWAY] = ["api/v1", "apis/apps/v1", "apis/batch/v1", "apis/gateway.networking.k8s.io/v1"];

/** @type {(view: string, api: string, name: string, more?: Partial<Kind>) => Kind} */
function define(view, api, name, more = {}) {
  const title = more.title ?? (name.endsWith("s") ? `${name}es` : `${name}s`);
  return { view, api, name, title, plural: title.toLowerCase(), isNamespaced: true, isScanned: false, ...more };
}

/** The console itself looks for problems only in the kinds with `isScanned`. The member reports those of workloads. */
export const KINDS = [
  define("Nodes", CORE, "Node", { isNamespaced: false, isScanned: true }),
  define("Applications", "apis/caixa.engenho.io/v1alpha1", "Aplicacao", { title: "Aplicacoes", isScanned: true }),
  ...["Deployment", "StatefulSet", "DaemonSet", "ReplicaSet"].map((name) => define("Workloads", APPS, name)),
  ...["Job", "CronJob"].map((name) => define("Workloads", BATCH, name)),
  define("Pods", CORE, "Pod"),
  define("Volumes", CORE, "PersistentVolumeClaim"),
  define("Volumes", CORE, "PersistentVolume", { isNamespaced: false, isScanned: true }),
  define("Volumes", "apis/storage.engenho.io/v1alpha1", "Volume", { title: "Sized volumes", plural: "volumes", isNamespaced: false, isScanned: true }),
  define("Volumes", "apis/storage.k8s.io/v1", "StorageClass", { isNamespaced: false }),
  define("Volumes", CORE, "ConfigMap"),
  define("Events", CORE, "Event"),
  ...["Gateway", "HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute", "UDPRoute"].map((name) => define("Traffic", GATEWAY, name, { isScanned: true })),
  define("Traffic", "apis/networking.k8s.io/v1", "Ingress"),
  define("Traffic", CORE, "Service"),
];

export const KIND = Object.fromEntries(KINDS.map((kind) => [kind.name, kind]));

/** @type {(kind: Kind, namespace: string) => string} */
export const collectionUrl = ({ api, plural, isNamespaced }, namespace) =>
  `/${api}/${isNamespaced && namespace ? `namespaces/${encodeURIComponent(namespace)}/` : ""}${plural}`;

/** @type {(kind: Kind, object: Reference) => string} */
export const pageUrl = ({ plural, isNamespaced }, { namespace = "", name = "" }) =>
  `#/${plural}/${isNamespaced ? encodeURIComponent(namespace) : "-"}/${encodeURIComponent(name)}`;

/** @param {Reference} object */
export const fullName = ({ namespace, name = "" }) => (namespace ? `${namespace}/${name}` : name);

/**
 * Returns a link to an object's page, or only the text if it has none.
 * @type {(kindName: string | undefined, object: Reference, text?: string) => Child}
 */
export function link(kindName, object, text = object.name ?? "") {
  const kind = KINDS.find(({ name, api }) => name === kindName && (!object.apiVersion || api.replace(/^apis?\//, "") === object.apiVersion));
  return kind && object.name ? h("a", { href: pageUrl(kind, object) }, text) : text;
}

/**
 * Returns the title and the page of a finding's subject, such as `deployment/shop/web` or `member/n1`.
 * @type {(subject: string) => {subject: string, href: string}}
 */
export function subjectPage(subject) {
  const [type, ...rest] = subject.split("/");
  const kind = type === "claim" ? KIND.PersistentVolumeClaim : KINDS.find(({ name }) => name.toLowerCase() === type);
  const title = [kind?.name ?? `${type.charAt(0).toUpperCase()}${type.slice(1)}`, rest.join("/")].join(" ").trim() || "Cluster";
  if (kind && rest.length === (kind.isNamespaced ? 2 : 1)) return { subject: title, href: pageUrl(kind, { namespace: rest[0], name: rest.at(-1) }) };
  return { subject: title, href: { member: "#/members", image: "#/images" }[type] ?? "#/overview" };
}

/** @param {string} name */
export function subjectLink(name) {
  const { subject, href } = subjectPage(name);
  return h("a", { href }, subject);
}
