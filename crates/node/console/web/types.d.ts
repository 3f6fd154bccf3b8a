// The parts of the API's JSON that the console reads.

interface Member {
  id: string; name: string; self: boolean; role: string; class: string; state: string; zone: string; lag: number; version: string;
}

interface ClusterStatus {
  clusterId: string;
  term: number;
  leader: string | null;
  quorum: boolean;
  formation: { voters: number; standbys: number };
  members: Member[];
  transitions: { member: string; from: string; to: string; phase: string; reason: string }[];
  chain: { height: number; head: string; sealed: number };
  alarms: { kind: string; message: string }[];
  unhealthy?: { member: string; cause: string; recovering: boolean }[];
  warnings: string[];
  findings?: Finding[];
  survives?: { verdict: Verdict; summary: string; unchecked: string[]; machines: Loss[] };
  snapshot: { last: { createdMs: number; bytes: number } | null };
  upgrade?: { version: string; phase: string; reason: string | null; done: string[]; skipped: string[]; restarting: string | null };
}

interface Finding { code: string; severity: string; subject: string; message: string; remedy: string; namespace?: string; pod?: string }
type Verdict = "yes" | "no" | "unknown";
interface Loss {
  name: string; verdict: Verdict; quorum: "kept" | "lost" | "unknown"; effects: { subject: string; outcome: string; reason: string }[]; omitted: number;
}
interface Workloads {
  allNamespaces: boolean; namespaces: { name: string; workloads: number; pods: number; readyPods: number }[];
  problems: Finding[]; omitted: number; downNodes?: string[];
}

interface Block {
  index: number;
  prev: string;
  reason: string;
  proposedMs: number;
  event: { type: string; member?: string; name?: string; keep?: string[]; from?: string; to?: string };
}

interface Seal { index: number; hash: string; signatures: { member: string; signature: string }[] }
interface Bundle { genesis: { founder: string; founderName: string; createdMs: number }; blocks: Block[]; seals: Seal[] }

interface TimelineEntry {
  timeMs: number; user: string; object: { resource: string; kind: string; namespace: string; name: string };
  subject: string; summary: string; details?: string[]; moreChanges: number; event?: { type: string }; undo?: string;
}
interface Timeline { entries: TimelineEntry[]; next?: string; completeSinceMs?: number; warnings: string[] }
interface LastLogs { pods: { name: string; node: string; keptMs: number; log?: string }[]; unreachable: string[] }

interface Kind { view: string; api: string; name: string; title: string; plural: string; isNamespaced: boolean; isScanned: boolean }
interface Reference { apiVersion?: string; kind?: string; namespace?: string; name?: string; uid?: string }
interface Metadata {
  name: string; namespace?: string; uid: string; creationTimestamp: string; deletionTimestamp?: string; resourceVersion: string; ownerReferences?: Reference[];
  annotations?: Record<string, string>;
}
interface TableRow { cells: unknown[]; object: { metadata: Metadata; lastTimestamp?: string; involvedObject?: Reference } }
interface Table { metadata: { resourceVersion: string }; columnDefinitions: { name: string; priority: number }[]; rows: TableRow[] | null }
interface KubeNode { metadata: Metadata; status: { images?: { names: string[]; sizeBytes: number }[] } }

type Resource = "cpu" | "memory";
type Resources = { cpu?: string; memory?: string; storage?: string };
interface Sample { ms: number; cpu: number; memory: number }
interface Problem { tone: string; subject: string; href: string; reasons: string[] }
interface Condition { type: string; status: string; reason?: string; message?: string; lastTransitionTime?: string }
interface Container { name: string; restartPolicy?: string; resources?: { limits?: Resources }; volumeMounts?: { name: string; mountPath: string }[] }
interface ContainerState { reason?: string; message?: string; exitCode?: number }
interface ContainerStatus { name: string; image: string; ready: boolean; restartCount: number; state?: Record<string, ContainerState>; lastState?: Record<string, ContainerState> }
interface Volume {
  name: string; ephemeral?: object; persistentVolumeClaim?: { claimName: string }; configMap?: { name: string }; secret?: { secretName: string }; hostPath?: { path: string };
}

/** An object of any kind. */
interface KubeObject {
  metadata: Metadata;
  spec?: Partial<{
    nodeName: string; containers: Container[]; initContainers: Container[]; volumes: Volume[]; resources: { limits?: Resources };
    replicas: number; schedule: string; unschedulable: boolean; type: string; clusterIP: string;
    selector: { matchLabels?: Record<string, string>; matchExpressions?: { key: string; operator: string; values?: string[] }[] };
    capacity: Resources; storageClassName: string; volumeName: string; claimRef: Reference; claim: Reference;
    csi: { driver: string; volumeHandle: string }; volumeSnapshotRef: Reference;
    persistentVolume: string; attachedNode: string; snapshots: Record<string, { requestedMs?: number }>; record: VolumeRecord;
  }>;
  status?: Partial<{
    phase: string; state: string; reason: string; message: string; conditions: Condition[];
    inSync: string; size: string; snapshotHandle: string; nodes: Record<string, { report?: { problem?: string } }>;
    podIP: string; containerStatuses: ContainerStatus[]; initContainerStatuses: ContainerStatus[];
    readyReplicas: number; numberReady: number; desiredNumberScheduled: number;
    capacity: Resources; allocatable: Resources; loadBalancer: { ingress?: object[] };
    listeners: { name: string; conditions?: Condition[] }[]; parents: { parentRef: Reference; conditions?: Condition[] }[];
  }>;
}

interface VolumeRecord {
  phase?: string;
  replicas?: Record<string, { state: string; sinceMs: number }>;
  snapshots?: Record<string, { state: string; sizeBytes: number; holders?: string[] }>;
  scrubbed?: { unrepaired?: number };
}
interface VolumeStats { pvcRef?: Reference; usedBytes?: number; capacityBytes?: number }

interface VolumeBackup {
  claim: string; volume: string; node: string; intervalSeconds: number; sinceMs: number; attemptMs: number; excluded: boolean;
  last: { timeMs: number; bytes: number } | null; error: string | null;
}

interface Control { id: string; title: string; status: string; evidence: string[]; remedy: string; nist: string[] }
interface ComplianceReport { benchmark: string; time: string; summary: Record<string, number>; controls: Control[] }

type Child = Node | string;
/** Builds a page, and keeps it current until the signal aborts. */
type View = (signal: AbortSignal, path: string[]) => Child[];

type Contract = { de: string; para: string; wit: string; endpoint?: string; subject?: string; slot?: string };
type Enforcement = { enforced?: Record<string, string>; notEnforced?: Record<string, string>; closed?: string };
type Application = {
  metadata: { namespace: string; name: string; generation: number };
  spec: { membros: { caixa: string }[]; contratos?: Contract[]; entrada?: { host?: string; para: string; paths?: string[] } };
  status?: { contratos?: Enforcement[]; conditions?: { reason: string; message: string; observedGeneration: number }[] };
};
