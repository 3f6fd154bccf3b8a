// The chain as a timeline, newest first.

import { json, repeat } from "./api.js";
import { h, notice, update } from "./dom.js";
import { PagedList } from "./table.js";
import { verify } from "./verify.js";

/** @typedef {{title: string, detail: string, verdict: string, tone: string, hash: string}} Entry */

/**
 * Spells out an event, with names in place of members' keys.
 * @param {unknown} value
 * @param {Map<string, string>} names
 * @returns {string}
 */
function describe(value, names) {
  if (Array.isArray(value)) return value.map((item) => describe(item, names)).join(" + ");
  if (typeof value !== "object" || value === null) return names.get(String(value)) ?? String(value ?? "unset").replace(/^([0-9a-f]{10})[0-9a-f]{22,}$/, "$1");
  const words = Object.entries(value).map(([key, field]) => {
    if (key === "type") return ["access", "application"].includes(field) ? "" : field.replace(/[A-Z]/g, " $&").toLowerCase();
    if (key === "config") return `Kubernetes 1.${field.version} ${describe(field.settings, names)}`;
    if (key === "expiresMs") return `until ${new Date(field).toLocaleString()}`;
    if (["name", "signature"].includes(key) || (["witness", "replaces"].includes(key) && !field)) return "";
    return `${["member", "change", "step", "formation", "level", "hold", "ticket"].includes(key) ? "" : `${key} `}${describe(field, names)}`;
  });
  return words.filter(Boolean).join(" ");
}

/** @type {(bundle: Bundle, hashes: string[]) => Entry[]} */
function entries({ genesis, blocks, seals }, hashes) {
  const names = new Map([[genesis.founder, genesis.founderName]]);
  const signers = new Map(seals.map((seal) => [seal.index, seal.signatures.map(({ member }) => member)]));
  /** @type {Block} */
  const first = { index: 0, prev: "", reason: "", proposedMs: genesis.createdMs, event: { type: "foundedBy", member: genesis.founder } };
  return [first, ...blocks].map(({ event, reason, proposedMs }, index) => {
    if (event.member && event.name) names.set(event.member, event.name);
    const proof = index === 0 ? "matches the cluster ID" : signers.has(index) && `sealed by ${describe(signers.get(index), names)}`;
    const [verdict, tone] = index >= hashes.length ? ["not verified", "bad"] : proof ? [proof, "good"] : ["not sealed", "warn"];
    const detail = [new Date(proposedMs).toLocaleString(), reason].filter(Boolean).join(" · ");
    return { title: `${index}. ${describe(event, names)}`, detail, verdict, tone, hash: hashes[index] ?? "" };
  });
}

/** @param {Entry} entry */
const item = ({ title, detail, verdict, tone, hash }) =>
  h("li", { class: tone }, h("b", {}, title), h("p", { class: "muted" }, detail), h("code", { title: hash }, hash.slice(0, 10)), ` ${verdict}`);

/** @type {View} */
export function chain(signal) {
  const expected = h("input", { size: 34, placeholder: "paste the ID from your records", value: sessionStorage.getItem("cluster") ?? "" });
  expected.oninput = () => sessionStorage.setItem("cluster", expected.value);
  const result = h("div", { role: "status" });
  /** @type {PagedList<Entry>} */
  const list = new PagedList((entry) => Object.values(entry).join(" "), (page) => h("ol", { class: "timeline" }, ...page.map(item)), [h("label", {}, "Cluster ID", expected)]);
  let shown = "";
  const problem = repeat(signal, 1000, async () => {
    /** @type {ClusterStatus} */
    const status = await json("/engenho/v1/status", signal);
    const own = expected.value.trim().toLowerCase();
    const version = JSON.stringify([status.chain, own]);
    if (version === shown) return;
    /** @type {Bundle} */
    const bundle = await json("/engenho/v1/chain", signal);
    const { hashes, fault } = await verify(bundle, own || status.clusterId);
    const anchor = own ? "your cluster ID" : "the ID that the cluster reports";
    const verdict = `Verified in this browser: the links and seals of ${bundle.blocks.length} blocks lead to ${anchor}, `;
    update(result, [fault ? notice("bad", fault) : notice("good", verdict, h("code", {}, hashes[0]))]);
    list.set(entries(bundle, hashes).reverse());
    shown = version;
  });
  return [problem, result, list.element];
}
