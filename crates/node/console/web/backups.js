// Each claim's last backup, from the annotations of the Nodes.

import { listAll, repeat } from "./api.js";
import { age, h, mebibytes } from "./dom.js";
import { fullName, KIND, link } from "./kinds.js";
import { PagedList, table } from "./table.js";

/** A scheduled backup is overdue after two intervals and this time, as in the alert EngenhoVolumeBackupOverdue. */
const GRACE_MS = 3_600_000;

/** @type {(node: KubeObject) => VolumeBackup[]} */
function published({ metadata }) {
  try {
    /** @type {VolumeBackup[]} */
    const records = JSON.parse(metadata.annotations?.["engenho.io/volume-backups"] ?? "[]");
    return records.filter(({ node }) => node === metadata.name);
  } catch {
    return [];
  }
}

/**
 * Returns the most recent record of each claim.
 * @param {KubeObject[]} nodes
 */
function byClaim(nodes) {
  /** @param {VolumeBackup} record */
  const changedMs = ({ attemptMs, sinceMs }) => Math.max(attemptMs, sinceMs);
  return new Map(nodes.flatMap(published).sort((a, b) => changedMs(a) - changedMs(b)).map((record) => [record.claim, record]));
}

/** @type {(record: VolumeBackup | undefined) => {tone: string, text: string}} */
function verdict(record) {
  if (record?.error) return { tone: "bad", text: `Failed: ${record.error}` };
  if (!record?.intervalSeconds) return { tone: "muted", text: record?.excluded ? "Excluded" : "Not scheduled" };
  const isOverdue = Date.now() - (record.last?.timeMs ?? record.sinceMs) > 2000 * record.intervalSeconds + GRACE_MS;
  return isOverdue ? { tone: "warn", text: "Overdue" } : { tone: "good", text: "Scheduled" };
}

/** @type {(nodes: KubeObject[]) => Problem[]} */
export const backupProblems = (nodes) =>
  [...byClaim(nodes)].flatMap(([claim, record]) => {
    const { tone, text } = verdict(record);
    return tone === "bad" || tone === "warn" ? [{ tone, subject: `Backup of ${claim}`, href: "#/backups", reasons: [text] }] : [];
  });

/**
 * Returns the row of a claim's backups, for the page of its volume.
 * @type {(nodes: KubeObject[], claim: Reference, volumeName: string | undefined) => Child[]}
 */
export function backupCells(nodes, claim, volumeName) {
  const record = byClaim(nodes).get(fullName(claim));
  return cells(record?.volume === volumeName ? record : undefined);
}

/** @type {(record: VolumeBackup | undefined) => Child[]} */
function cells(record) {
  const { tone, text } = verdict(record);
  const last = record?.last ? [`${age(record.last.timeMs)} ago`, mebibytes(record.last.bytes)] : ["never", ""];
  return [...last, record?.node ?? "", h("span", { class: tone }, text)];
}

/** @type {View} */
export function backups(signal) {
  /** @param {{claim: Metadata, record?: VolumeBackup}} entry */
  const row = ({ claim, record }) => [link("PersistentVolumeClaim", claim, fullName(claim)), ...cells(record)];
  /** @type {PagedList<Parameters<typeof row>[0]>} */
  const list = new PagedList(({ claim }) => fullName(claim), (page) => table(["Claim", "Last backup", "Size", "Node", "State"], page.map(row)));
  const problem = repeat(signal, 5000, async () => {
    const records = byClaim((await listAll(KIND.Node, signal)).items);
    /** @type {{items: KubeObject[]}} */
    const { items } = await listAll(KIND.PersistentVolumeClaim, signal);
    list.set(items.map(({ metadata, spec }) => {
      const record = records.get(fullName(metadata));
      // An earlier claim can have had the same name.
      return { claim: metadata, record: record?.volume === spec?.volumeName ? record : undefined };
    }));
  });
  return [problem, list.element];
}
