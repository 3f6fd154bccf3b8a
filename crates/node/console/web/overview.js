// The first screen: what the cluster can survive, and what runs on it.

import { errorText, isOutOfReach, repeat } from "./api.js";
import { status, workloads } from "./cluster.js";
import { h, notice, state, tile, update } from "./dom.js";
import { clusterHealth, counted } from "./health.js";
import { subjectLink } from "./kinds.js";
import { section, table } from "./table.js";

const TONES = { yes: "good", no: "warn", unknown: "warn" };
/** The outcomes that need a person, with their tones. */
const HARMS = new Map([["lost", "bad"], ["stops", "bad"], ["unknown", "warn"]]);

/** @param {Loss} loss */
function lossRow({ name, quorum, effects, omitted }) {
  const harms = effects.filter(({ outcome }) => HARMS.has(outcome));
  const lines = harms.map(({ subject, outcome, reason }) =>
    h("p", {}, subjectLink(subject), " ", h("span", { class: HARMS.get(outcome) ?? "" }, outcome), reason ? `: ${reason}` : ""),
  );
  const returning = effects.filter(({ outcome }) => outcome === "returns").length;
  const rest = [returning && `${returning} interrupted, and back without help`, omitted && `${omitted} not shown`].filter(Boolean).join("; ");
  return [name, h("span", { class: { kept: "", lost: "bad", unknown: "warn" }[quorum] }, quorum), h("div", {}, ...lines, rest || (lines.length ? "" : "Nothing stops"))];
}

/** @returns {Child[]} */
function survival() {
  const survives = status.value?.survives;
  if (isOutOfReach(status.error)) return [h("p", { class: "muted" }, "What the cluster can survive is shown with the right to get /engenho/v1/status.")];
  if (!survives) return status.value ? [h("p", { class: "muted" }, "Upgrade this member to see what the cluster can survive.")] : [];
  const { verdict, summary, unchecked, machines } = survives;
  const hasException = machines.length > 1 && machines.some((loss) => loss.verdict !== "yes");
  return [
    notice(TONES[verdict], h("b", {}, `${summary.charAt(0).toUpperCase()}${summary.slice(1)}.`), ...unchecked.map((why) => h("span", { class: "reason muted" }, why))),
    ...(hasException ? section("If a machine dies now", ["Name", "Quorum", "Effects"], machines.map(lossRow)) : []),
  ];
}

/** @returns {Child[]} */
function running() {
  const heading = h("h2", {}, "What runs");
  if (!workloads.value) return [heading, workloads.error ? notice("warn", `Workloads are unknown: ${errorText(workloads.error)}`) : "Loading…"];
  const { namespaces, allNamespaces } = workloads.value;
  /** @type {(field: "workloads" | "pods" | "readyPods") => number} */
  const total = (field) => namespaces.reduce((sum, namespace) => sum + namespace[field], 0);
  const members = status.value && clusterHealth(status.value);
  const tiles = [
    ...(members ? [tile("Members", members.headline, members.detail, members.tone)] : []),
    tile("Workloads", String(total("workloads")), `in ${counted(namespaces.length, allNamespaces ? "namespace" : "readable namespace")}`),
    tile("Pods ready", state(`${total("readyPods")}/${total("pods")}`)),
  ];
  const rows = namespaces.map(({ name, workloads, pods, readyPods }) => [name, String(workloads), state(`${readyPods}/${pods}`)]);
  return [heading, h("div", { class: "tiles" }, ...tiles), rows.length ? table(["Namespace", "Workloads", "Pods ready"], rows) : ""];
}

/** @type {View} */
export function overview(signal) {
  const content = h("div", { class: "stack" });
  return [repeat(signal, 250, async () => update(content, [...survival(), ...running()])), content];
}
