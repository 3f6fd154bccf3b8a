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
  warnings: string[];
  snapshot: { last: { createdMs: number; bytes: number } | null };
  upgrade?: { version: string; phase: string; reason: string | null; done: string[]; skipped: string[]; restarting: string | null };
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

interface Metadata { name: string; namespace?: string; uid: string; creationTimestamp: string; resourceVersion: string }
interface TableRow { cells: unknown[]; object: { metadata: Metadata; lastTimestamp?: string } }
interface Table { metadata: { resourceVersion: string }; columnDefinitions: { name: string; priority: number }[]; rows: TableRow[] | null }
interface KubeNode { metadata: Metadata; status: { images?: { names: string[]; sizeBytes: number }[] } }

interface ContainerStatus { name: string; image: string; restartCount: number; state: Record<string, { reason?: string; message?: string }> }
interface Pod {
  spec: { nodeName?: string; containers: { name: string }[]; initContainers?: { name: string }[] };
  status: {
    phase: string;
    conditions?: { type: string; status: string; reason?: string; message?: string }[];
    containerStatuses?: ContainerStatus[];
    initContainerStatuses?: ContainerStatus[];
  };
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
