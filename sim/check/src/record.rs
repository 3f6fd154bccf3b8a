//! Observations of one run, written by the simulation and read by the invariants.
//!
//! Every observation has a [`Timestamp`]: its position in the total order of the single-threaded simulation, and the
//! simulated time. A call invoked at `a` that returned at `b` took effect between the two, if at all.

use std::collections::BTreeMap;
use std::sync::Arc;

use revoada_core::MemberId;
use revoada_core::state::MeshState;
use revoada_core::view::RaftView;

/// Logical and simulated time of an observation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Timestamp {
    /// Position in the order of all observations; unique.
    pub order: u64,
    /// Simulated milliseconds since the start.
    pub at_ms: u64,
}

/// Hash of data that is only compared for equality.
pub type Digest = [u8; 32];

/// One client operation on one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Op {
    /// Client number. A client has one call in flight at a time.
    pub client: u32,
    /// Machine whose API endpoint received the request.
    pub machine: u16,
    /// Storage key.
    pub key: String,
    /// The request.
    pub call: Call,
    /// Time at which the request was sent.
    pub invoked: Timestamp,
    /// Time of the response, or `None` if there was none. In that case the outcome is unknown: the call may take effect
    /// at any time after `invoked`, or never.
    pub returned: Option<Timestamp>,
    /// The response. [`Outcome::Unknown`] exactly when `returned` is `None`.
    pub outcome: Outcome,
}

/// A client request. Values are unique within a run, so each value identifies the write that produced it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// Writes the key if it does not exist.
    Create {
        /// Value to write.
        value: String,
    },
    /// Writes the key if it exists and matches the expected revision, if any.
    Update {
        /// Value to write.
        value: String,
        /// Required current revision.
        expected: Option<u64>,
    },
    /// Deletes the key if it exists and matches the expected revision, if any.
    Delete {
        /// Required current revision.
        expected: Option<u64>,
    },
    /// Linearizable read.
    Get,
}

/// The response to a client request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The write took effect.
    Written {
        /// The resourceVersion of the write, or 0 if the response has none.
        revision: u64,
    },
    /// The read returned a value. A response marked as stale, including a stale "not found", guarantees nothing and is
    /// recorded as [`Outcome::Unknown`].
    Found {
        /// The value read.
        value: String,
        /// The resourceVersion of the value.
        revision: u64,
    },
    /// The key does not exist (404).
    Absent,
    /// The key already exists (409 AlreadyExists).
    Exists,
    /// The key has a different revision (409 Conflict).
    Conflict,
    /// The request definitely had no effect (503 without quorum, 429, or connection refused before anything was sent).
    Refused {
        /// HTTP status, or 0 when there was none.
        code: u16,
    },
    /// The request may or may not take effect (504, connection lost).
    Unknown,
}

/// One list request for all keys under a prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct List {
    /// Client number.
    pub client: u32,
    /// Machine whose API endpoint received the request.
    pub machine: u16,
    /// Storage prefix.
    pub prefix: String,
    /// Time at which the request was sent.
    pub invoked: Timestamp,
    /// Time at which the response was complete.
    pub returned: Timestamp,
    /// The list's resourceVersion.
    pub revision: u64,
    /// Key to value and resourceVersion.
    pub items: BTreeMap<String, (String, u64)>,
}

/// One watch request, from start to end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watch {
    /// Client number. A client's watches of one prefix are sequential: each resumes where the last ended, or from a new
    /// list after a 410.
    pub client: u32,
    /// Machine whose API endpoint received the request.
    pub machine: u16,
    /// Storage prefix.
    pub prefix: String,
    /// The resourceVersion after which events were requested.
    pub from: u64,
    /// Time at which the watch was opened.
    pub opened: Timestamp,
    /// Events in the order received.
    pub seen: Vec<WatchEvent>,
    /// Reason the watch ended.
    pub end: WatchEnd,
}

/// One event of a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchEvent {
    /// Time at which the event was received.
    pub at: Timestamp,
    /// The event's resourceVersion.
    pub revision: u64,
    /// Event type and payload.
    pub kind: WatchEventKind,
}

/// Type and payload of a watch event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchEventKind {
    /// ADDED.
    Added {
        /// Storage key.
        key: String,
        /// Value.
        value: String,
    },
    /// MODIFIED.
    Modified {
        /// Storage key.
        key: String,
        /// Value.
        value: String,
    },
    /// DELETED.
    Deleted {
        /// Storage key.
        key: String,
    },
    /// BOOKMARK: all events up to the revision were delivered.
    Bookmark,
}

/// Reason a watch ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchEnd {
    /// The watch was still open at the end of the run.
    Open,
    /// The server closed the watch or the connection broke. The client resumes.
    Closed,
    /// 410 Gone. The client relists.
    Gone,
    /// The watch could not be opened.
    Failed,
}

/// A store lease as observed by its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseRecord {
    /// Lease ID.
    pub id: i64,
    /// TTL in milliseconds.
    pub ttl_ms: u64,
    /// Request and response time of the grant. The response is `None` if the outcome is unknown.
    pub granted: (Timestamp, Option<Timestamp>),
    /// Request and response time of each keep-alive. The response is `None` if the outcome is unknown.
    pub kept: Vec<(Timestamp, Option<Timestamp>)>,
    /// Time of the owner's revoke request, if any.
    pub revoked: Option<Timestamp>,
    /// Time at which the first replica applied the revocation or expiry.
    pub ended: Option<Timestamp>,
}

/// A log entry applied by one replica. Snapshot restores leave gaps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// Time of the observation.
    pub at: Timestamp,
    /// Machine number.
    pub machine: u16,
    /// Incarnation of the replica, incremented each time it is opened.
    pub incarnation: u32,
    /// Recovery epoch that the replica belongs to.
    pub epoch: u64,
    /// Index in the log.
    pub index: u64,
    /// Term of the entry.
    pub term: u64,
    /// Hash of the entry's payload.
    pub payload: Digest,
    /// Hash of the state machine's response.
    pub response: Digest,
    /// The store's revision afterwards.
    pub revision: u64,
    /// Changes made by the entry, in order.
    pub changes: Vec<Change>,
    /// The writer's fencing term, for fenced writes that took effect, if known.
    pub fence: Option<u64>,
}

/// One change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// Storage key.
    pub key: String,
    /// The new value as clients see it, or `None` for a delete. Empty for kinds that the workload does not write.
    pub value: Option<String>,
    /// Revision.
    pub revision: u64,
}

/// A replica's state was replaced by a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// Time of the observation.
    pub at: Timestamp,
    /// Machine number.
    pub machine: u16,
    /// Incarnation of the replica.
    pub incarnation: u32,
    /// Recovery epoch.
    pub epoch: u64,
    /// Last log index included in the snapshot.
    pub index: u64,
    /// The store's revision afterwards.
    pub revision: u64,
}

/// Start of a leadership: the member was elected and has applied all entries before its term.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leadership {
    /// Time of the observation.
    pub at: Timestamp,
    /// Machine number.
    pub machine: u16,
    /// Member.
    pub member: MemberId,
    /// Recovery epoch.
    pub epoch: u64,
    /// Term.
    pub term: u64,
    /// Index of the leader's last applied entry.
    pub applied: u64,
}

/// Raft state reported by a replica, recorded on every change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftObservation {
    /// Time of the observation.
    pub at: Timestamp,
    /// Machine number.
    pub machine: u16,
    /// Incarnation of the replica.
    pub incarnation: u32,
    /// Recovery epoch.
    pub epoch: u64,
    /// Current term.
    pub term: u64,
    /// True if the replica considers itself the leader of that term.
    pub leads: bool,
}

/// The entries of one replica's durable log, read from its disk after a crash or at the end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DurableLog {
    /// Time of the observation.
    pub at: Timestamp,
    /// Machine number.
    pub machine: u16,
    /// Recovery epoch.
    pub epoch: u64,
    /// Everything up to this index was purged.
    pub purged: u64,
    /// Term and hash of each entry, by index. The hash covers the whole encoded entry.
    pub entries: BTreeMap<u64, (u64, Digest)>,
}

/// A member's membership view, recorded on every change.
#[derive(Debug, Clone)]
pub struct ObservedView {
    /// Time of the observation.
    pub at: Timestamp,
    /// Machine number.
    pub machine: u16,
    /// True if the view is the member's own applied state, not one received from a replica.
    pub replica: bool,
    /// Replicated state.
    pub state: Arc<MeshState>,
    /// Raft configuration.
    pub raft: RaftView,
}

/// A member served a peer by accepting a stream or a gossip message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Served {
    /// Time of the observation.
    pub at: Timestamp,
    /// The serving machine.
    pub machine: u16,
    /// The peer that was served.
    pub peer: MemberId,
}

/// [`FaultEvent::kind`] of a recovery, recorded when it is requested on the survivor (the event's only machine). From
/// then on, that machine's observations belong to the new epoch, if the recovery succeeds.
pub const RECOVER: &str = "recover";

/// [`FaultEvent::kind`] of a restore: a recovery from an earlier state on the event's only machine.
pub const RESTORE: &str = "restore";

/// The binary with which a member's process started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Binary {
    /// Time of the start.
    pub at: Timestamp,
    /// Member.
    pub member: MemberId,
    /// The highest format level that the binary supports.
    pub level: u32,
}

/// A member's Kubernetes minor version at the end of the run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FinalVersion {
    /// Time of the observation.
    pub at: Timestamp,
    /// The version in the member's chain.
    pub recorded: u32,
    /// The version of its API server, if it has one.
    pub served: Option<u32>,
}

/// An injected fault or operator action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultEvent {
    /// Time of the observation.
    pub at: Timestamp,
    /// Label under which the fault is counted.
    pub kind: &'static str,
    /// Human-readable description.
    pub message: String,
    /// Affected machines.
    pub machines: Vec<u16>,
}

/// State of a machine at the end of the run.
#[derive(Debug, Clone)]
pub struct FinalState {
    /// Machine number.
    pub machine: u16,
    /// The machine's current key, or `None` if it never joined.
    pub member: Option<MemberId>,
    /// True if the process was running.
    pub running: bool,
    /// Reason the member halted, if it did.
    pub halted: Option<String>,
    /// Index of the last applied entry, if the member has a replica.
    pub applied: Option<u64>,
    /// Hash of the store and index of the last entry applied to it, if the member has a replica.
    pub store: Option<(Digest, u64)>,
    /// Recovery epoch.
    pub epoch: u64,
    /// Replicated state.
    pub state: Option<Arc<MeshState>>,
    /// Raft configuration.
    pub raft: Option<RaftView>,
    /// True if the API endpoint served a linearizable read at the end.
    pub api: bool,
}

/// A machine's process started or stopped, for any reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PowerEvent {
    /// Time of the observation.
    pub at: Timestamp,
    /// Machine number.
    pub machine: u16,
    /// True for a start, false for a stop.
    pub up: bool,
}

/// An API endpoint started serving a new certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Certificate {
    /// Time of the observation.
    pub at: Timestamp,
    /// Machine number.
    pub machine: u16,
    /// Expiry time, in simulated milliseconds.
    pub until_ms: u64,
}

/// Progress of the supervision workload: two nested Supervisors over a pod that always fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Supervision {
    /// The budget of each Supervisor.
    pub max_restarts: u16,
    /// True once the root has given up.
    pub has_given_up: bool,
}

impl Supervision {
    /// The children of the inner Supervisor, which restart together.
    pub const CHILDREN: [&str; 2] = ["steady", "failing"];
}

/// Progress of the operator workload: a Deployment rollout, a Job and a namespace deletion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rollout {
    /// Start time.
    pub begun: Timestamp,
    /// Number of pods in each version of the Deployment.
    pub size: u16,
    /// Number of pods in the Job.
    pub completions: u16,
    /// Completion time.
    pub done: Option<Timestamp>,
}

impl Rollout {
    /// Name of the Job.
    pub const JOB: &str = "batch";
}

/// A connection attempt by an expelled, fenced or foreign member, which the cluster must reject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejoinAttempt {
    /// Time of the attempt.
    pub at: Timestamp,
    /// Machine that made the attempt.
    pub machine: u16,
    /// True if the attempt was rejected, as required.
    pub refused: bool,
    /// Reason given to the machine.
    pub reason: String,
}

/// Substring of the name of everything that a Byzantine member tries to create.
pub const FORGED: &str = "forged";

/// Substring of the name of every object that a Byzantine member tries to change or read without permission.
pub const VICTIM: &str = "victim";

/// A free-form observation about one machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Incident {
    /// Time of the observation.
    pub at: Timestamp,
    /// Machine number.
    pub machine: u16,
    /// Human-readable description.
    pub message: String,
}

/// Data and access obtained by a Byzantine member.
#[derive(Debug, Clone, Default)]
pub struct ByzantineRecord {
    /// Time at which the member became Byzantine, and its machine. `None` if all members are honest.
    pub since: Option<(Timestamp, u16)>,
    /// Strings that the member must never see, as (name, secret).
    pub secrets: Vec<(String, String)>,
    /// All bytes that the member received or had on disk, with their source.
    pub seen: Vec<(Incident, Vec<u8>)>,
    /// Credentials issued to the member.
    pub credentials: Vec<Incident>,
    /// Requests from honest members to the Byzantine member whose responses cannot be verified.
    pub trusted: Vec<Incident>,
}

/// All observations of one run. Observations of replicas are in chronological order.
#[derive(Debug, Clone, Default)]
pub struct Record {
    /// Seed of the run.
    pub seed: u64,
    /// The Kubernetes minor version of the last acknowledged upgrade.
    pub upgraded_to: Option<u32>,
    /// The Kubernetes minor version that the plan must reach, if it has an upgrade.
    pub planned_version: Option<u32>,
    /// Kubernetes versions at the end, by machine.
    pub final_versions: BTreeMap<u16, FinalVersion>,
    /// Single-key operations.
    pub ops: Vec<Op>,
    /// Lists.
    pub lists: Vec<List>,
    /// Watches.
    pub watches: Vec<Watch>,
    /// Store leases.
    pub leases: Vec<LeaseRecord>,
    /// Applied entries.
    pub applied: Vec<Applied>,
    /// Restored snapshots.
    pub restored: Vec<Restored>,
    /// Leaderships.
    pub leading: Vec<Leadership>,
    /// Raft states.
    pub raft: Vec<RaftObservation>,
    /// Durable logs.
    pub logs: Vec<DurableLog>,
    /// Membership views.
    pub views: Vec<ObservedView>,
    /// Served peers: the first and last time for each pair, and any time after an expulsion.
    pub served: Vec<Served>,
    /// Connection attempts that must be rejected.
    pub refusals: Vec<RejoinAttempt>,
    /// Machine number of every past or present member. Final members and leaders may be omitted.
    pub members: BTreeMap<MemberId, u16>,
    /// Process starts and stops. A machine without an event ran the whole time.
    pub power: Vec<PowerEvent>,
    /// The binaries that members ran.
    pub binaries: Vec<Binary>,
    /// Time ranges in milliseconds. In each, at least one write must be sent and acknowledged.
    pub expected_writes: Vec<(u64, u64)>,
    /// Serving certificates of the API endpoints.
    pub certificates: Vec<Certificate>,
    /// True if no fault in this run lasts long enough to prevent a certificate renewal.
    pub certificates_last: bool,
    /// The operator workload, if the run has one.
    pub rollout: Option<Rollout>,
    /// The supervision workload, if the run has one.
    pub supervision: Option<Supervision>,
    /// Observations about the Byzantine member, if the run has one.
    pub byzantine: ByzantineRecord,
    /// Members that halted, with their reason.
    pub halts: Vec<Incident>,
    /// Faults and operator actions.
    pub faults: Vec<FaultEvent>,
    /// Time at which the last fault ended.
    pub faults_end: Timestamp,
    /// Time at which the run ended.
    pub ended: Timestamp,
    /// Final state of each machine.
    pub finals: Vec<FinalState>,
}
