// The kinds that the console shows, with their API paths and their pages. `guard.rs` must allow each.

import { h } from "./dom.js";

const [CORE, APPS, BATCH, GATEWAY] = ["api/v1", "apis/apps/v1", "apis/batch/v1", "apis/gateway.networking.k8s.io/v1"];

/** @type {(view: string, api: string, name: string, more?: Partial<Kind>) => Kind} */
function define(view, api, name, more = {}) {
  const title = more.title ?? (name.endsWith("s") ? `${name}es` : `${name}s`);
  return { view, api, name, title, plural: title.toLowerCase(), isNamespaced: true, isScanned: true, ...more };
}

export const KINDS = [
  define("Nodes", CORE, "Node", { isNamespaced: false }),
  define("Applications", "apis/caixa.engenho.io/v1alpha1", "Aplicacao", { title: "Aplicacoes" }),
  ...["Deployment", "StatefulSet", "DaemonSet"].map((name) => define("Workloads", APPS, name)),
  define("Workloads", APPS, "ReplicaSet", { isScanned: false }),
  define("Workloads", BATCH, "Job"),
  define("Workloads", BATCH, "CronJob", { isScanned: false }),
  define("Pods", CORE, "Pod"),
  define("Volumes", CORE, "PersistentVolumeClaim"),
  define("Volumes", CORE, "PersistentVolume", { isNamespaced: false }),
  define("Volumes", "apis/storage.engenho.io/v1alpha1", "Volume", { title: "Sized volumes", plural: "volumes", isNamespaced: false }),
  define("Volumes", "apis/storage.k8s.io/v1", "StorageClass", { isNamespaced: false, isScanned: false }),
  define("Volumes", CORE, "ConfigMap", { isScanned: false }),
  define("Events", CORE, "Event", { isScanned: false }),
  ...["Gateway", "HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute", "UDPRoute"].map((name) => define("Traffic", GATEWAY, name)),
  define("Traffic", "apis/networking.k8s.io/v1", "Ingress", { isScanned: false }),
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
