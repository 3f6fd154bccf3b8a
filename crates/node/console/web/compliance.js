// The report of a compliance scan, failures first.

import { json, repeat } from "./api.js";
import { h, state, tile, update } from "./dom.js";
import { PagedList, table } from "./table.js";

const ORDER = ["fail", "manual", "pass", "not-applicable"];

/** @param {Control} control */
function row({ id, status, title, evidence, remedy, nist }) {
  const advice = status === "fail" || status === "manual" ? h("p", {}, remedy) : "";
  const details = h("div", {}, h("b", {}, title), ...evidence.map((line) => h("p", { class: "muted" }, line)), advice);
  return [id, state(status), details, nist.join(", ").toUpperCase()];
}

/** @type {View} */
export function compliance(signal) {
  const summary = h("div", { class: "stack" });
  /** @type {PagedList<Control>} */
  const list = new PagedList((control) => Object.values(control).join(" "), (page) => table(["Control", "Result", "Evidence and remedy", "NIST 800-53"], page.map(row)));
  const problem = repeat(signal, 60_000, async () => {
    /** @type {ComplianceReport} */
    const report = await json("/engenho/v1/compliance", signal);
    const tiles = ORDER.map((status) => tile(status, String(report.summary[status]), "", report.summary[status] ? state(status).className : ""));
    update(summary, [h("p", { class: "muted" }, `${report.benchmark}, scanned ${new Date(report.time).toLocaleString()}`), h("div", { class: "tiles" }, ...tiles)]);
    list.set(report.controls.sort((a, b) => ORDER.indexOf(a.status) - ORDER.indexOf(b.status)));
  });
  return [problem, summary, list.element];
}
