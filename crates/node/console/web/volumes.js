// The state of the Volume behind a claim or a PersistentVolume, and the storage sections of their pages.

import { errorText, isOutOfReach, json, listAll, repeat } from "./api.js";
import { backupCells, readBackups } from "./backups.js";
import { isDown, isMemberDown } from "./cluster.js";
import { age, h, MACHINE_DOWN, mebibytes, state, tile } from "./dom.js";
import { volumeState } from "./health.js";
import { collectionUrl, fullName, KIND, link } from "./kinds.js";
import { section } from "./table.js";

const DRIVER = "volume.engenho.io";
const PROVISIONERS = [DRIVER, "engenho.io/volume"];
/** Shown while the Volume cannot be read. It has no colour, because the health is not known. */
const UNCHECKED = "Bound, health unknown";
/** Use, snapshots' names and backups take several requests, so they are read less often than the state. */
const DETAILS_MS = 15_000;
const TIMEOUT_MS = 5000;
/** @type {Kind} */
const CONTENTS = { ...KIND.Volume, api: "apis/snapshot.storage.k8s.io/v1", plural: "volumesnapshotcontents" };

/** @param {Metadata} metadata Of a claim or a PersistentVolume. */
const isOurs = ({ annotations = {} }) =>
  PROVISIONERS.includes(annotations["volume.kubernetes.io/storage-provisioner"] ?? annotations["pv.kubernetes.io/provisioned-by"]);

/** @type {(metadata: Metadata, volume: KubeObject | undefined) => string} */
function boundState(metadata, volume) {
  if (!volume) return isOurs(metadata) ? UNCHECKED : "Bound";
  return volumeState(volume) === "Healthy" ? "Bound" : volumeState(volume);
}

/**
 * Returns a function that replaces `Bound` in a row of claims or PersistentVolumes with the state of its Volume.
 * @type {(signal: AbortSignal, kind: Kind) => (row: TableRow, columns: Table["columnDefinitions"]) => TableRow}
 */
export function followStates(signal, kind) {
  if (kind !== KIND.PersistentVolumeClaim && kind !== KIND.PersistentVolume) return (row) => row;
  /** @type {Map<string | undefined, KubeObject>} */
  let byPersistentVolume = new Map();
  repeat(signal, 3000, async () => {
    /** @type {{items: KubeObject[]}} */
    const { items } = await listAll(KIND.Volume, signal).catch(() => ({ items: [] }));
    // A restore leaves an older Volume with the same PersistentVolume's name, so the newest wins.
    items.sort((a, b) => Date.parse(a.metadata.creationTimestamp) - Date.parse(b.metadata.creationTimestamp));
    byPersistentVolume = new Map(items.map((volume) => [volume.spec?.persistentVolume, volume]));
  });
  return (row, columns) => {
    const [at, { metadata }] = [columns.findIndex(({ name }) => name === "Status"), row.object];
    if (row.cells[at] !== "Bound") return row;
    const name = kind.isNamespaced ? String(row.cells[columns.findIndex((column) => column.name === "Volume")]) : metadata.name;
    return { ...row, cells: row.cells.with(at, boundState(metadata, byPersistentVolume.get(name))) };
  };
}

/** @param {AbortSignal} signal */
const bounded = (signal) => AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]);

/** @type {(signal: AbortSignal, kind: Kind, name: string | undefined) => Promise<KubeObject | undefined>} */
async function read(signal, kind, name) {
  try {
    return name ? await json(`${collectionUrl(kind, "")}/${encodeURIComponent(name)}`, bounded(signal)) : undefined;
  } catch (error) {
    if (isOutOfReach(error)) return undefined;
    throw error;
  }
}

/**
 * Returns the value, detail and tone of the tile for the used space. It comes from the kubelet of a pod of the claim.
 * @type {(signal: AbortSignal, claim: Reference, pods: KubeObject[]) => Promise<[string, string, string?]>}
 */
async function usedSpace(signal, claim, pods) {
  const node = pods.find(({ status }) => status?.phase === "Running")?.spec?.nodeName;
  if (!node) return ["Unknown", "no running pod has it mounted"];
  try {
    /** @type {{pods?: {volume?: VolumeStats[]}[]}} */
    const summary = await json(`/api/v1/nodes/${encodeURIComponent(node)}/proxy/stats/summary`, bounded(signal));
    const stats = summary.pods?.flatMap(({ volume }) => volume ?? []).find(({ pvcRef }) => pvcRef && fullName(pvcRef) === fullName(claim));
    if (stats?.usedBytes === undefined || !stats.capacityBytes) return ["Unknown", "the kubelet has not measured it"];
    const percent = Math.round((100 * stats.usedBytes) / stats.capacityBytes);
    return [mebibytes(stats.usedBytes), `${percent}% of ${mebibytes(stats.capacityBytes)}`, percent >= 90 ? "bad" : ""];
  } catch (error) {
    return ["Unknown", isOutOfReach(error) ? "needs the right to read nodes/proxy" : errorText(error)];
  }
}

/**
 * Reads what the Volume itself does not say. A list that cannot be read is undefined.
 * @param {AbortSignal} signal
 * @param {Reference | undefined} claim
 */
async function details(signal, claim) {
  /** @type {(kind: Kind, namespace?: string) => Promise<KubeObject[] | undefined>} */
  const list = (kind, namespace) => listAll(kind, bounded(signal), namespace).then(({ items }) => items, () => undefined);
  /** @param {KubeObject} pod */
  const usesClaim = ({ metadata, spec }) =>
    spec?.volumes?.some(({ name, ephemeral, persistentVolumeClaim }) => (ephemeral ? `${metadata.name}-${name}` : persistentVolumeClaim?.claimName) === claim?.name);
  const pods = claim && (await list(KIND.Pod, claim.namespace))?.filter(usesClaim);
  const backups = await readBackups(bounded(signal)).then(({ records }) => records, () => undefined);
  return { pods, backups, used: claim && pods && (await usedSpace(signal, claim, pods)), contents: await list(CONTENTS) };
}

/** @type {(volume: KubeObject) => Child[]} */
function copySection({ spec = {}, status = {} }) {
  const rows = Object.entries(spec.record?.replicas ?? {}).map(([node, copy]) => {
    // The record keeps a copy in sync while its node is down, until a write misses it.
    const shown = spec.record?.phase === "Recovering" ? "Undecided" : copy.state === "InSync" && isMemberDown(node) ? "Unreachable" : copy.state;
    return [link("Node", { name: node }), state(shown), shown === copy.state ? age(copy.sinceMs) : "", status.nodes?.[node]?.report?.problem ?? ""];
  });
  return section("Copies", ["Node", "State", "Since", "Problem"], rows);
}

/** @type {(volume: KubeObject, contents: KubeObject[] | undefined) => Child[]} */
function snapshotSection({ metadata, spec = {} }, contents) {
  const rows = Object.entries(spec.snapshots ?? {}).map(([id, { requestedMs }]) => {
    const { state: stage = "Pending", sizeBytes = 0, holders: recorded = [] } = spec.record?.snapshots?.[id] ?? {};
    const holders = recorded.filter((node) => !isMemberDown(node));
    const owner = contents?.find(({ status }) => status?.snapshotHandle === `${metadata.name}/${id}`)?.spec?.volumeSnapshotRef;
    const shown = stage === "Ready" && !holders.length ? (recorded.length ? "Unreachable" : "Lost") : stage;
    return [owner ? fullName(owner) : id, state(shown), sizeBytes ? mebibytes(sizeBytes) : "", holders.join(", "), requestedMs ? age(requestedMs) : ""];
  });
  return rows.length ? section("Snapshots", ["Name", "State", "Size", "Nodes", "Age"], rows) : [h("h2", {}, "Snapshots"), h("p", { class: "muted" }, "None")];
}

/**
 * Returns a function that finds the Volume, the true state and the sections of a claim, PersistentVolume or Volume.
 * @type {(signal: AbortSignal, kind: Kind) => (object: KubeObject) => Promise<{volume?: KubeObject, state?: string, sections: Child[]} | undefined>}
 */
export function followStorage(signal, kind) {
  if (![KIND.PersistentVolumeClaim, KIND.PersistentVolume, KIND.Volume].includes(kind)) return async () => undefined;
  /** @type {Partial<Awaited<ReturnType<typeof details>>>} */
  let known = {};
  let dueMs = 0;
  return async (object) => {
    const { metadata, spec = {}, status = {} } = object;
    const name = kind === KIND.PersistentVolume ? metadata.name : (spec.volumeName ?? spec.persistentVolume);
    const csi = (kind === KIND.PersistentVolumeClaim ? await read(signal, KIND.PersistentVolume, name) : object)?.spec?.csi;
    const volume = kind === KIND.Volume ? object : await read(signal, KIND.Volume, csi?.driver === DRIVER ? csi.volumeHandle : undefined);
    const claim = kind === KIND.PersistentVolumeClaim ? metadata : (spec.claimRef ?? spec.claim);
    if (performance.now() >= dueMs) {
      // The page does not wait for them, because a kubelet may not answer.
      dueMs = Infinity;
      details(signal, claim).then((found) => (known = found)).finally(() => (dueMs = performance.now() + DETAILS_MS));
    }
    const { pods = [], used, contents, backups } = known;
    const tiles = [
      kind === KIND.Volume ? claim && tile("Claim", link("PersistentVolumeClaim", claim, fullName(claim))) : volume && tile("Sized volume", link("Volume", volume.metadata)),
      kind === KIND.Volume && status.size && tile("Capacity", status.size),
      volume?.status?.inSync && tile("Copies in sync", state(volume.status.inSync)),
      volume && tile("Attached to", link("Node", { name: volume.spec?.attachedNode }) || "No node"),
      used && tile("Used", ...used),
    ].flatMap((one) => (one ? [one] : []));
    const podRows = pods.map((pod) => [link("Pod", pod.metadata), state(isDown(pod.spec?.nodeName) ? MACHINE_DOWN : (pod.status?.phase ?? "")), link("Node", { name: pod.spec?.nodeName })]);
    const sections = [
      ...(tiles.length ? [h("div", { class: "tiles facts" }, ...tiles)] : []),
      ...(volume ? copySection(volume) : []),
      ...section("Used by", ["Name", "Status", "Node"], podRows),
      ...(volume ? snapshotSection(volume, contents) : []),
      ...section("Backups", ["Last backup", "Size", "Node", "State"], claim && backups ? [backupCells(backups, claim, name)] : []),
    ];
    if (kind === KIND.Volume) return { volume, state: volumeState(object), sections };
    return { volume, state: status.phase === "Bound" ? boundState(metadata, volume) : undefined, sections };
  };
}
