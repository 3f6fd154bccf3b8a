// The rules that decide whether the cluster or an object is in trouble, and why.

/** Conditions that are bad when True. So is each condition of a Node other than Ready. */
const NEGATIVE = /Fail|Error|Conflicted|Degraded|Stalled|Invalid|Overlapping|DisruptionTarget/;
/** Conditions that are fine with any status. */
const NEUTRAL = /^(Suspended|Complete|SuccessCriteriaMet|ModifyingVolume|Unused|AllContainersRestarting)$|Resiz/;
const STARTING = /^(ContainerCreating|PodInitializing)$/;

/** @param {(string | undefined)[]} parts */
const sentence = (...parts) => parts.filter(Boolean).join(": ");

/** @type {(count: number, noun: string) => string} */
export const counted = (count, noun) => `${count} ${noun}${count === 1 ? "" : "s"}`;

/** @param {Member} member */
export const isPresent = ({ state }) => state !== "left" && state !== "expelled";

/**
 * Returns a member's state, or the cause for which a live one is unhealthy.
 * @type {(status: ClusterStatus, member: Member) => string}
 */
export const memberState = ({ unhealthy = [] }, { id, state }) => (state === "alive" && unhealthy.find(({ member }) => member === id)?.cause) || state;

/** @param {Member} member */
const votes = ({ role }) => role === "voter" || role === "witness";

/**
 * Returns the state of the members in a word, and the number of voters that may still fail.
 * @param {ClusterStatus} status
 */
export function clusterHealth({ members, quorum, alarms, unhealthy = [] }) {
  const voters = members.filter(isPresent).filter(votes);
  const live = voters.filter(({ state }) => state === "alive");
  const stalled = live.filter(({ id }) => unhealthy.some((one) => one.member === id && !one.recovering && /^(Disk|Replica)/.test(one.cause))).length;
  const alive = live.length;
  const spare = Math.max(alive - stalled - Math.floor(voters.length / 2) - 1, stalled ? 0 : -1);
  const detail = `${alive} of ${counted(voters.length, "voter")} alive${stalled ? `, ${stalled} stalled` : ""}`;
  if (!quorum || spare < 0) return { hasQuorum: false, headline: "No quorum", tone: "bad", detail };
  const isBad = alarms.length > 0 || members.some(({ state }) => state === "dead");
  const tone = isBad ? "bad" : alive < voters.length || members.some(({ state }) => state === "suspect") ? "warn" : "good";
  const tolerance = spare ? `tolerates ${counted(spare, "failure")}` : "cannot lose a voter";
  return { hasQuorum: true, headline: tone === "good" ? "Healthy" : "Degraded", tone, detail: `${detail}; ${tolerance}` };
}

/**
 * Returns the findings of a status. A member of 0.4.0 has only alarms and warnings.
 * @type {(status: ClusterStatus) => Finding[]}
 */
export const findingsOf = ({ findings, alarms, warnings }) =>
  findings ?? [
    ...alarms.map(({ kind, message }) => ({ code: kind, severity: "alarm", subject: "cluster", message, remedy: "" })),
    ...warnings.map((message) => ({ code: "", severity: "warning", subject: "cluster", message, remedy: "" })),
  ];

/**
 * Returns an object's conditions, including those of a Gateway's listeners and a route's parents.
 * @type {(kind: string, object: KubeObject) => (Condition & {hasFailed: boolean})[]}
 */
export function conditions(kind, { status = {} }) {
  /** @param {Condition} condition */
  const hasFailed = ({ type, status: value }) => {
    if (kind === "Node" ? type !== "Ready" : NEGATIVE.test(type)) return value === "True";
    return value !== "True" && !NEUTRAL.test(type) && status.phase !== "Succeeded";
  };
  /** @type {(all: Condition[] | undefined, scope: string) => (Condition & {hasFailed: boolean})[]} */
  const scoped = (all, scope) => (all ?? []).map((one) => ({ ...one, type: one.type + scope, hasFailed: hasFailed(one) && one.reason !== "DeploymentPaused" }));
  return [
    ...scoped(status.conditions, ""),
    ...(status.listeners ?? []).flatMap((listener) => scoped(listener.conditions, ` (listener ${listener.name})`)),
    ...(status.parents ?? []).flatMap((parent) => scoped(parent.conditions, ` (parent ${parent.parentRef.name})`)),
  ];
}

/** @type {(kind: string, object: KubeObject) => {ready: number, wanted: number} | undefined} */
export function replicas(kind, { spec = {}, status = {} }) {
  if (kind === "DaemonSet") return { ready: status.numberReady ?? 0, wanted: status.desiredNumberScheduled ?? 0 };
  return ["Deployment", "StatefulSet", "ReplicaSet"].includes(kind) ? { ready: status.readyReplicas ?? 0, wanted: spec.replicas ?? 1 } : undefined;
}

/** @param {KubeObject} pod */
export const containerStatuses = ({ status = {} }) => [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];

/** @param {ContainerState} [ended] */
export const exit = (ended) => (ended ? `${ended.reason ?? "Terminated"}, exit code ${ended.exitCode}` : "");

/**
 * Returns the containers that cannot start or have failed.
 * @param {KubeObject} pod
 */
export const containerFaults = (pod) =>
  containerStatuses(pod).flatMap(({ name, state: { waiting, terminated } = {} }) => {
    if (pod.status?.phase === "Succeeded") return [];
    if (waiting?.reason && !STARTING.test(waiting.reason)) return [{ name, reason: waiting.reason, message: waiting.message }];
    return terminated?.exitCode ? [{ name, reason: terminated.reason ?? "Error", message: `exit code ${terminated.exitCode}` }] : [];
  });

/**
 * Returns the state of a Volume in a word. `Healthy` covers only its copies, so damage and other problems replace it.
 * @param {KubeObject} volume
 */
export function volumeState({ spec = {}, status: { state = "Creating", message } = {} }) {
  if (["Healthy", "Degraded"].includes(state) && spec.record?.scrubbed?.unrepaired) return "Damaged";
  return state === "Healthy" && message ? "Warning" : state;
}

/**
 * Returns the reasons why an object is in trouble, the most specific first. A healthy object has none.
 * @type {(kind: string, object: KubeObject) => {tone: string, reasons: string[]}}
 */
export function diagnose(kind, object) {
  const { spec = {}, status = {} } = object;
  if (kind === "Volume" && ["Warning", "Degraded", "Damaged", "Unavailable"].includes(volumeState(object))) {
    const state = volumeState(object);
    const damage = state === "Damaged" ? "a scrub found regions without a good copy, so restore a backup" : "";
    const claim = spec.claim && `Claim ${spec.claim.namespace}/${spec.claim.name}`;
    return { tone: ["Warning", "Degraded"].includes(state) ? "warn" : "bad", reasons: [sentence(claim, state, damage, status.message)] };
  }
  const [count, faults] = [replicas(kind, object), containerFaults(object)];
  const hasEnded = status.phase === "Failed" || status.phase === "Lost";
  // These two only repeat Ready and Failed.
  const failed = conditions(kind, object).filter(({ type, hasFailed }) => hasFailed && type !== "ContainersReady" && type !== "FailureTarget");
  const reasons = [
    ...(count && count.ready < count.wanted ? [`${count.ready} of ${counted(count.wanted, "pod")} ready`] : []),
    ...faults.map(({ name, reason, message }) => sentence(`Container ${name}`, reason, message)),
    ...(hasEnded ? [sentence(status.phase, status.reason, status.message)] : []),
    ...failed.map(({ type, status, reason, message }) => sentence(`${type} is ${status}`, reason, message)),
  ];
  if (!reasons.length && status.phase === "Pending") reasons.push(kind === "PersistentVolumeClaim" ? "Not bound to a volume" : "Pending");
  if (spec.type === "LoadBalancer" && !status.loadBalancer?.ingress?.length) reasons.push("The load balancer has no address");
  const isDown = count ? count.ready === 0 : kind !== "Pod" && failed.some(({ type }) => type !== "HostProblem");
  return { tone: hasEnded || faults.length || isDown ? "bad" : "warn", reasons };
}
