// One pod: its state, the reason why it is Pending, its events and its logs.

import { chunks, json, repeat, request } from "./api.js";
import { h, notice, state, tile, update } from "./dom.js";
import { liveTable } from "./resources.js";
import { table } from "./table.js";

const LOG_CHARACTERS_MAX = 200_000;
const NODES_MAX = 50;

/**
 * @param {string} pod
 * @param {AbortSignal} signal
 */
async function explanation(pod, signal) {
  /** @type {{node: string, plugin?: string, reasons?: string[]}[]} */
  const nodes = await json("/engenho/v1/explain", signal, { body: JSON.stringify({ pod }) });
  const rows = nodes.slice(0, NODES_MAX).map(({ node, plugin, reasons }) => [node, plugin ?? "", reasons?.join("; ") ?? "fits"]);
  return [h("h2", {}, `Why it is Pending (${rows.length} of ${nodes.length} nodes)`), table(["Node", "Rejected by", "Reason"], rows)];
}

/** @param {Pod} pod */
function summary({ spec, status }) {
  const containers = [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])].map((container) => {
    const [[name, { reason, message }]] = Object.entries(container.state);
    return [container.name, state(reason ?? name), String(container.restartCount), container.image, message ?? ""];
  });
  const unmet = (status.conditions ?? []).filter((condition) => condition.status !== "True" && condition.message && condition.type !== "ContainersReady");
  return [
    h("div", { class: "tiles" }, tile("Phase", status.phase), tile("Node", spec.nodeName ?? "none yet")),
    ...unmet.map(({ reason, message }) => notice("warn", `${reason}: ${message}`)),
    containers.length ? table(["Container", "State", "Restarts", "Image", "Message"], containers) : "",
  ];
}

/**
 * @param {string} url
 * @param {AbortSignal} signal
 * @param {string[]} containers
 */
function logs(url, signal, containers) {
  const [container, previous] = [h("select", {}, ...containers.map((name) => h("option", {}, name))), h("input", { type: "checkbox" })];
  const output = h("div", { class: "stack" });
  let current = new AbortController();
  const follow = () => {
    current.abort();
    current = new AbortController();
    const [until, pre] = [AbortSignal.any([signal, current.signal]), h("pre", { class: "panel", tabindex: 0 })];
    const problem = repeat(until, 3000, async (recovered) => {
      const response = await request(`${url}/log?container=${container.value}&previous=${previous.checked}&follow=true&tailLines=1000`, until);
      recovered();
      let text = "";
      for await (const chunk of chunks(response)) {
        const isAtEnd = pre.scrollTop + pre.clientHeight >= pre.scrollHeight - 4;
        text = (text + chunk).slice(-LOG_CHARACTERS_MAX);
        update(pre, [text]);
        if (isAtEnd) pre.scrollTop = pre.scrollHeight;
        await new Promise((resolve) => setTimeout(resolve, 50));
      }
    });
    output.replaceChildren(problem, pre);
  };
  container.onchange = previous.onchange = follow;
  follow();
  return [h("h2", {}, "Logs"), h("div", { class: "bar" }, h("label", {}, "Container", container), h("label", {}, previous, "Previous run")), output];
}

/** @type {View} */
export function pod(signal, [, namespace, name]) {
  const url = `/api/v1/namespaces/${encodeURIComponent(namespace)}/pods/${encodeURIComponent(name)}`;
  const [facts, pending, log] = [0, 1, 2].map(() => h("div", { class: "stack" }));
  const problem = repeat(signal, 2000, async () => {
    /** @type {Pod} */
    const object = await json(url, signal);
    const { nodeName, containers, initContainers = [] } = object.spec;
    update(facts, summary(object));
    if (nodeName && !log.hasChildNodes()) log.append(...logs(url, signal, [...containers, ...initContainers].map((one) => one.name)));
    update(pending, nodeName ? [] : await explanation(`${namespace}/${name}`, signal));
  });
  const events = liveTable(signal, { api: "api/v1", plural: "events", namespace, fields: `involvedObject.kind=Pod,involvedObject.name=${name}` });
  return [problem, facts, pending, log, h("h2", {}, "Events"), ...events];
}
