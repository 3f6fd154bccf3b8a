// Each claim's last backup, as in `engenho status`.

import { isOutOfReach, json, listAll, repeat } from "./api.js";
import { isMemberDown } from "./cluster.js";
import { age, h, MACHINE_DOWN, mebibytes } from "./dom.js";
import { fullName, KIND, link } from "./kinds.js";
import { PagedList, table } from "./table.js";

/** A scheduled backup is overdue after two intervals and this time, as in the alert EngenhoVolumeBackupOverdue. */
const GRACE_MS = 3_600_000;
const INCOMPLETE = "Without the right to get /engenho/v1/status, BackupSchedules and failed Backup objects are not shown.";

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
 * Reads the records of the cluster. A user who may not gets those on the Nodes, which lack what the API objects add.
 * @type {(signal: AbortSignal) => Promise<{records: VolumeBackup[], isComplete: boolean}>}
 */
export async function readBackups(signal) {
  try {
    const status = await json("/engenho/v1/status", signal);
    return { records: status.volumeBackups ?? [], isComplete: true };
  } catch (error) {
    if (!isOutOfReach(error)) throw error;
    return { records: (await listAll(KIND.Node, signal)).items.flatMap(published), isComplete: false };
  }
}

/**
 * Returns the most recent record of each claim.
 * @param {VolumeBackup[]} records
 */
function byClaim(records) {
  /** @param {VolumeBackup} record */
  const changedMs = ({ attemptMs, sinceMs }) => Math.max(attemptMs, sinceMs);
  return new Map(records.toSorted((a, b) => changedMs(a) - changedMs(b)).map((record) => [record.claim, record]));
}

/** @type {(record: VolumeBackup | undefined) => {tone: string, text: string}} */
function verdict(record) {
  if (record?.error) return { tone: "bad", text: `Failed: ${record.error}` };
  if (!record?.intervalSeconds) return { tone: "muted", text: record?.excluded ? "Excluded" : "Not scheduled" };
  const isOverdue = Date.now() - (record.last?.timeMs ?? record.sinceMs) > 2000 * record.intervalSeconds + GRACE_MS;
  if (isOverdue) return { tone: "warn", text: "Overdue" };
  return isMemberDown(record.node) ? { tone: "muted", text: MACHINE_DOWN } : { tone: "good", text: "Scheduled" };
}

/** @type {(records: VolumeBackup[]) => Problem[]} */
export const backupProblems = (records) =>
  [...byClaim(records)].flatMap(([claim, record]) => {
    const { tone, text } = verdict(record);
    return tone === "bad" || tone === "warn" ? [{ tone, subject: `Backup of ${claim}`, href: "#/backups", reasons: [text] }] : [];
  });

/**
 * Returns the row of a claim's backups, for the page of its volume.
 * @type {(records: VolumeBackup[], claim: Reference, volumeName: string | undefined) => Child[]}
 */
export function backupCells(records, claim, volumeName) {
  const record = byClaim(records).get(fullName(claim));
  return cells(record?.volume === volumeName ? record : undefined);
}

/** @type {(record: VolumeBackup | undefined) => Child[]} */
function cells(record) {
  const { tone, text } = verdict(record);
  const last = record?.last ? [`${age(record.last.timeMs)} ago`, mebibytes(record.last.bytes)] : ["none recorded", ""];
  return [...last, record?.node ?? "", h("span", { class: tone }, text)];
}

/** @type {View} */
export function backups(signal) {
  /** @param {{claim: Metadata, record?: VolumeBackup}} entry */
  const row = ({ claim, record }) => [link("PersistentVolumeClaim", claim, fullName(claim)), ...cells(record)];
  /** @type {PagedList<Parameters<typeof row>[0]>} */
  const list = new PagedList(({ claim }) => fullName(claim), (page) => table(["Claim", "Last backup", "Size", "Node", "State"], page.map(row)));
  const gap = h("p", { class: "muted" });
  const problem = repeat(signal, 5000, async () => {
    const read = await readBackups(signal);
    const records = byClaim(read.records);
    gap.textContent = read.isComplete ? "" : INCOMPLETE;
    /** @type {{items: KubeObject[]}} */
    const { items } = await listAll(KIND.PersistentVolumeClaim, signal);
    list.set(items.map(({ metadata, spec }) => {
      const record = records.get(fullName(metadata));
      // An earlier claim can have had the same name.
      return { claim: metadata, record: record?.volume === spec?.volumeName ? record : undefined };
    }));
  });
  return [problem, list.element, gap];
}
