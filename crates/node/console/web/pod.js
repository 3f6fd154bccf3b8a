// The parts of a pod's page: its containers, its volumes, the reason why it is Pending, and its logs.

import { chunks, isOutOfReach, json, repeat, request } from "./api.js";
import { isDown } from "./cluster.js";
import { h, MACHINE_DOWN, state, update } from "./dom.js";
import { containerFaults, containerStatuses, exit } from "./health.js";
import { link } from "./kinds.js";
import { recall, remember } from "./place.js";
import { section } from "./table.js";

const LOG_CHARACTERS_MAX = 200_000;
const NODES_MAX = 50;

/**
 * @param {string} pod
 * @param {AbortSignal} signal
 */
export async function explanation(pod, signal) {
  /** @type {{node: string, plugin?: string, reasons?: string[]}[]} */
  const nodes = await json("/engenho/v1/explain", signal, { body: JSON.stringify({ pod }) }).catch((error) => (isOutOfReach(error) ? [] : Promise.reject(error)));
  const rows = nodes.slice(0, NODES_MAX).map(({ node, plugin, reasons }) => [node, plugin ?? "", reasons?.join("; ") ?? "fits"]);
  return section(`Why it is Pending (${rows.length} of ${nodes.length} nodes)`, ["Node", "Rejected by", "Reason"], rows);
}

/** @param {KubeObject} pod */
const containersOf = ({ spec = {} }) => [...(spec.containers ?? []), ...(spec.initContainers ?? [])];

/** @param {KubeObject} pod */
export function podSections(pod) {
  const containers = containerStatuses(pod).map((container) => {
    const [name, { reason, message }] = Object.entries(container.state ?? {})[0] ?? ["waiting", {}];
    const shown = name !== "terminated" && isDown(pod.spec?.nodeName) ? MACHINE_DOWN : (reason ?? name);
    return [container.name, state(shown), String(container.restartCount), exit(container.lastState?.terminated), container.image, message ?? ""];
  });
  const [{ namespace }, mounts] = [pod.metadata, containersOf(pod).flatMap((container) => container.volumeMounts ?? [])];
  const volumes = (pod.spec?.volumes ?? []).map(({ name, ...source }) => {
    const claim = source.ephemeral ? `${pod.metadata.name}-${name}` : source.persistentVolumeClaim?.claimName;
    const origin = link("PersistentVolumeClaim", { namespace, name: claim }) || link("ConfigMap", { namespace, name: source.configMap?.name });
    const paths = new Set(mounts.filter((mount) => mount.name === name).map((mount) => mount.mountPath));
    return [name, Object.keys(source).join(), origin || (source.secret?.secretName ?? source.hostPath?.path ?? ""), [...paths].join(", ")];
  });
  return [
    ...section("Containers", ["Container", "State", "Restarts", "Last exit", "Image", "Message"], containers),
    ...section("Volumes", ["Volume", "Type", "Source", "Mounted at"], volumes),
  ];
}

/**
 * Returns the container whose log explains the pod's trouble. If it has started again since, that is its previous run.
 * @type {(pod: KubeObject) => {name?: string, isPrevious: boolean}}
 */
export function failedRun(pod) {
  const [fault] = containerFaults(pod);
  const restarted = containerStatuses(pod).find(({ ready, state, lastState }) => !ready && state?.running && lastState?.terminated?.exitCode);
  const usual = pod.metadata.annotations?.["kubectl.kubernetes.io/default-container"];
  return { name: fault?.name ?? restarted?.name ?? usual, isPrevious: !fault && Boolean(restarted) };
}

/**
 * @param {string} url
 * @param {AbortSignal} signal
 * @param {KubeObject} pod
 */
export function logs(url, signal, pod) {
  const [container, previous] = [h("select", {}, ...containersOf(pod).map(({ name }) => h("option", {}, name))), h("input", { type: "checkbox" })];
  const output = h("div", { class: "stack" });
  const { name, isPrevious } = recall("log") ?? failedRun(pod);
  container.selectedIndex = Math.max(0, containersOf(pod).findIndex((one) => one.name === name));
  previous.checked = isPrevious;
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
  container.onchange = previous.onchange = () => {
    remember("log", { name: container.value, isPrevious: previous.checked });
    follow();
  };
  follow();
  return [h("h2", {}, "Logs"), h("div", { class: "bar" }, h("label", {}, "Container", container), h("label", {}, previous, "Previous run")), output];
}
