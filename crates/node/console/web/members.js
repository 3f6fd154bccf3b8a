// The members: a picture and a table, with the cluster's tolerance of failures, its snapshot and its upgrade.

import { errorText, isOutOfReach, repeat } from "./api.js";
import { status as latest } from "./cluster.js";
import { age, h, mebibytes, notice, state, svg, tile, update } from "./dom.js";
import { clusterHealth, isPresent, memberState } from "./health.js";
import { table } from "./table.js";

/** With more members, workers are drawn as dots in an outer ring. */
const LABELLED_MAX = 12;

/** @type {(status: ClusterStatus, member: Member) => string} */
function role(status, member) {
  const change = status.transitions.find((one) => one.member === member.id);
  return change ? `${change.from} → ${change.to}` : member.id === status.leader && member.state === "alive" ? "leader" : member.role;
}

/** @param {ClusterStatus} status */
function picture(status) {
  const leader = status.members.find((member) => role(status, member) === "leader");
  const dots = status.members.filter((member) => status.members.length > LABELLED_MAX && member.role === "worker");
  const ring = status.members.filter((member) => member !== leader && !dots.includes(member));
  /** @type {(members: Member[], radius: number, size: number) => Element[]} */
  const place = (members, radius, size) =>
    members.map((member, at) => {
      const angle = (2 * Math.PI * (at + 0.5)) / members.length;
      const [x, y, label] = [-radius * Math.sin(angle), radius * Math.cos(angle) * 0.85, role(status, member)];
      const shown = memberState(status, member);
      const detail = [shown === "alive" ? label : `${label}, ${shown}`, member.zone].filter(Boolean).join(" · ");
      const top = y < -1 ? y - size - 22 : y + size + 18;
      const texts = [svg("text", { x, y: top }, member.name.replace(/(.{15}).{2,}/, "$1…")), svg("text", { x, y: top + 14, class: "muted" }, detail)];
      return svg(
        "g",
        { class: `${label.includes("→") ? "changing" : label} ${shown === member.state ? shown : "suspect"}` },
        svg("title", {}, `${member.name}: ${detail}`),
        leader && members === ring ? svg("line", { x2: x, y2: y }) : "",
        svg("circle", { cx: x, cy: y, r: size }),
        ...(members === dots ? [] : texts),
      );
    });
  const frame = { viewBox: dots.length ? "-250 -215 500 430" : "-220 -180 440 360", role: "img", "aria-label": "The members of the table, around their leader" };
  return svg("svg", frame, ...place(dots, 240, 3), ...place(ring, 145, 15), ...place(leader ? [leader] : [], 0, 22));
}

/** @param {ClusterStatus} status */
function tiles(status) {
  const { members, quorum, leader, term, snapshot: { last }, chain, upgrade } = status;
  const { headline, detail, tone } = clusterHealth(status);
  const all = [
    tile("Members", headline, detail, tone),
    tile("Leader", members.find((member) => quorum && member.id === leader)?.name ?? "none", `term ${term}`),
    tile("Chain", `${chain.height} blocks`, `${chain.sealed} sealed`),
    tile("Last snapshot", last ? `${age(last.createdMs)} ago` : "none", `${last ? mebibytes(last.bytes) : ""} on ${members.find((one) => one.self)?.name}`),
  ];
  if (upgrade) {
    const progress = h("progress", { value: upgrade.done.length + upgrade.skipped.length, max: members.length, "aria-label": "Upgraded members" });
    const detail = h("span", {}, upgrade.restarting ? `${upgrade.restarting} is restarting` : upgrade.reason ?? "", progress);
    all.push(tile(`Upgrade to ${upgrade.version}`, upgrade.phase, detail, upgrade.phase === "Stopped" ? "bad" : ""));
  }
  return h("div", { class: "tiles" }, ...all);
}

/** @param {ClusterStatus} status */
function render(status) {
  const rows = status.members.map((member) => {
    const lag = member.role === "worker" || member.state !== "alive" ? "" : String(member.lag);
    return [member.name, role(status, member), state(memberState(status, member)), member.class, member.zone, lag, member.version];
  });
  const changes = status.transitions.map(({ member, from, to, phase, reason }) =>
    notice("warn", `${status.members.find((one) => one.id === member)?.name}: ${from} → ${to}, ${phase} (${reason})`),
  );
  const list = h("div", { class: "stack" }, table(["Name", "Role", "State", "Class", "Zone", "Lag", "Version"], rows), ...changes);
  return [
    tiles(status),
    h("div", { class: "split" }, h("div", { class: "panel" }, picture(status)), list),
    h("p", { class: "muted" }, "Cluster ", h("code", {}, status.clusterId), `, as ${status.members.find((one) => one.self)?.name} sees it`),
  ];
}

/** @type {View} */
export function members(signal) {
  const content = h("div", { class: "stack" });
  const drawing = repeat(signal, 250, async () => {
    const { value, error } = latest;
    if (!value) return update(content, isOutOfReach(error) ? [notice("bad", errorText(error))] : []);
    const present = value.members.filter(isPresent).sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
    update(content, render({ ...value, members: present }));
  });
  return [drawing, content];
}
