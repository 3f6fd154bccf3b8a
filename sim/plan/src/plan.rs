//! Plan of one run: machines, network, workload and fault schedule. Plain data, executed by the `sim` crate.

/// Complete description of one run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// Seed of all randomness inside the run.
    pub seed: u64,
    /// Name of the scenario, or `random`.
    pub name: String,
    /// Machines by number. Machine 0 founds the cluster.
    pub machines: Vec<Machine>,
    /// Formation (voters, standbys) to set after the initial joins; `None` keeps the default.
    pub formation: Option<(u16, u16)>,
    /// Network conditions in the absence of faults.
    pub network: Network,
    /// Client workload.
    pub workload: Workload,
    /// Fault schedule, ordered by time.
    pub steps: Vec<Step>,
    /// Time at which all faults end, in milliseconds after the cluster is ready. Crashed machines start, partitions
    /// heal and disks are repaired.
    pub faults_end_ms: u64,
    /// Time allowed for the cluster to converge after the faults end.
    pub heal_ms: u64,
    /// Lifetime of the API serving certificates, in seconds.
    pub certificate_life_s: u32,
    /// True if no fault lasts long enough to prevent a certificate renewal.
    pub certificates_last: bool,
}

/// A simulated machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Machine {
    /// Failure domain; empty for none.
    pub zone: String,
    /// True if the machine joins as a witness.
    pub witness: bool,
    /// True if the machine joins with a node ticket, which raises the format level.
    pub node: bool,
    /// True if the machine joins at the start. Otherwise it joins by an [`Action::Join`].
    pub at_start: bool,
    /// Wall clock offset, in milliseconds.
    pub skew_ms: i64,
    /// Disk fsync latency, in milliseconds.
    pub sync_ms: u16,
}

impl Machine {
    /// Returns true if the machine is neither a witness nor a node.
    pub fn is_control(&self) -> bool {
        !self.witness && !self.node
    }
}

/// Latency and loss of every link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Network {
    /// Minimum message latency, in milliseconds.
    pub latency_min_ms: u16,
    /// Maximum message latency, in milliseconds.
    pub latency_max_ms: u16,
    /// Number of messages lost per thousand.
    pub loss_permille: u16,
}

/// Client workload, which runs until the faults end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Workload {
    /// Number of read/write clients. Each has one request in flight at a time.
    pub clients: u16,
    /// Number of keys that the clients contend for.
    pub keys: u16,
    /// Number of watch clients.
    pub watchers: u16,
    /// Number of list clients.
    pub listers: u16,
    /// Number of store lease holders.
    pub leases: u16,
    /// Mean pause between a client's requests, in milliseconds.
    pub pause_ms: u16,
    /// Percentage of requests that are reads.
    pub reads_percent: u8,
    /// Number of pods in a Deployment rollout, or 0 for none. The rollout runs alongside a Job with 2.5 times as many
    /// pods and the deletion of 5 times as many objects. Workload controllers, the scheduler and fake nodes run only if
    /// this is not 0.
    pub rollout: u16,
    /// `maxRestarts` of a supervision tree whose pod keeps failing, or 0 for none. It needs the same controllers.
    pub restarts: u16,
    /// Number of additional read/write clients that use the etcd API, on separate keys.
    pub etcd_clients: u16,
    /// Enables lease-based reads on the leader.
    pub lease_reads: bool,
}

/// A scheduled action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// Time in milliseconds after the cluster is ready.
    pub at_ms: u64,
    /// Action to perform.
    pub action: Action,
}

/// Selects the machine that an action applies to. Resolved when the action runs; the action is skipped if no machine
/// matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The machine with this number.
    Machine(u16),
    /// The current leader.
    Leader,
    /// The n-th voter other than the leader, in machine order and modulo their count.
    Follower(u16),
    /// The n-th standby.
    Standby(u16),
    /// The n-th worker.
    Worker(u16),
    /// The member whose role transition is in flight.
    InTransition,
}

/// Effect of a crash on unsynced writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFate {
    /// Process crash: all written data is kept.
    Kept,
    /// Power loss: unsynced data is lost.
    Lost,
    /// Power loss: an arbitrary part of the unsynced data is kept.
    Torn,
}

/// An injected disk fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// Writes fail with EIO.
    Eio,
    /// Writes fail with ENOSPC.
    Full,
    /// Each fsync takes this many milliseconds longer.
    Slow(u16),
}

/// Damage to a Raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogDamage {
    /// The log files are missing, as when a volume is not mounted.
    Missing,
    /// One bit is flipped.
    FlippedBit,
}

/// Deadline of an [`Action::ExpectWrite`] that allows for the longest election timeout, in milliseconds.
pub const EXPECT_WRITE_MS: u64 = 40_000;

/// A fault or operator action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Kills a machine's process.
    Crash {
        /// Affected machine or machines.
        target: Target,
        /// Effect on unsynced writes.
        disk: DiskFate,
    },
    /// Kills the processes of several machines at once.
    CrashMany {
        /// Affected machine or machines.
        targets: Vec<Target>,
        /// Effect on unsynced writes.
        disk: DiskFate,
    },
    /// Starts a machine that is down.
    Start {
        /// Machine to start; `None` starts all that are down.
        target: Option<Target>,
    },
    /// Stops a machine gracefully (SIGTERM) and starts it again after a delay.
    Restart {
        /// Affected machine.
        target: Target,
        /// Downtime in milliseconds.
        down_ms: u32,
    },
    /// Stops a machine gracefully and starts it again at a new address.
    Readdress {
        /// Machine to move; `None` moves all at once.
        target: Option<Target>,
    },
    /// Partitions the network: only machines in the same group can communicate.
    Partition {
        /// Groups of machine numbers. A machine in no group is isolated.
        groups: Vec<Vec<u16>>,
    },
    /// Partitions the leader from all other machines.
    IsolateLeader,
    /// Drops messages in one direction (asymmetric partition).
    OneWay {
        /// Sender.
        from: Target,
        /// Receiver.
        to: Target,
    },
    /// Queues messages between two machines until the next [`Action::Heal`], then delivers them.
    Hold {
        /// One end of the link.
        a: Target,
        /// The other end of the link.
        b: Target,
    },
    /// Ends partitions, one-way cuts and holds.
    Heal,
    /// Changes the loss and latency of every link, until the next action of this kind.
    Weather {
        /// New network conditions.
        network: Network,
    },
    /// Injects a disk fault, which lasts until [`Action::DiskHeal`].
    Disk {
        /// Affected machine or machines.
        target: Target,
        /// Fault to inject.
        fault: DiskFault,
    },
    /// Clears all disk faults.
    DiskHeal,
    /// Steps a machine's wall clock.
    ClockJump {
        /// Affected machine or machines.
        target: Target,
        /// Amount in milliseconds.
        by_ms: i64,
    },
    /// Joins a non-member machine with a new ticket.
    Join {
        /// Machine number.
        machine: u16,
    },
    /// Joins all non-member machines at once.
    JoinAll,
    /// Makes a member leave the cluster permanently.
    Leave {
        /// Affected machine.
        target: Target,
    },
    /// Expels a member.
    Expel {
        /// Affected machine.
        target: Target,
    },
    /// Starts an expelled or fenced machine with its old key and data. The run records whether the cluster rejects it.
    Return {
        /// Machine number.
        machine: u16,
    },
    /// Sets the formation.
    Formation {
        /// Number of voters.
        voters: u16,
        /// Number of standbys.
        standbys: u16,
    },
    /// Drains a member of its role.
    Drain {
        /// Affected machine.
        target: Target,
    },
    /// Lifts a drain, so that the member can be promoted again.
    Undrain {
        /// Affected machine.
        target: Target,
    },
    /// Transfers leadership.
    Transfer,
    /// Makes a replica take a snapshot and purge its log.
    Snapshot {
        /// Affected machine.
        target: Target,
    },
    /// Runs recovery on a machine, which becomes the only voter of a new epoch.
    Recover {
        /// Machine number.
        machine: u16,
    },
    /// Adds fsync latency to every disk, until [`Action::DiskHeal`].
    SlowDisks {
        /// Amount in milliseconds.
        by_ms: u16,
    },
    /// Requires that at least one write sent from now on is acknowledged in time.
    ExpectWrite {
        /// Deadline in milliseconds.
        within_ms: u64,
    },
    /// Restarts a machine with a binary that supports the newest format level. Before this step its binary supports
    /// only the levels of the previous release.
    Upgrade {
        /// Machine number.
        machine: u16,
    },
    /// Requests that the Kubernetes version be raised to the newest.
    UpgradeKubernetes {
        /// Affected member.
        target: Target,
    },
    /// Requests that the format level be raised.
    Finalize {
        /// Affected member.
        target: Target,
    },
    /// Crashes a replica and removes or damages its Raft log. Skipped unless at least three voters have their logs.
    LoseLog {
        /// Affected member.
        target: Target,
        /// Kind of damage.
        damage: LogDamage,
    },
    /// Restarts a node or witness as a Byzantine member that falsifies every kind of mesh message, until the faults
    /// end. The plan must not change members or roles afterwards, because every new block is attributed to that member.
    Corrupt {
        /// Machine number.
        machine: u16,
    },
    /// Ends all faults and waits for the cluster to converge. Without this step, most of the actions below would be
    /// operator errors that no cluster survives.
    Settle,
    /// Isolates a replica, runs recovery on it, restores its links and then expels it. The plan waits for the whole
    /// procedure.
    RecoverAlone {
        /// Machine number.
        machine: u16,
    },
    /// Saves a snapshot of a replica while writes continue. Then crashes all machines, restores that replica on an
    /// empty disk and starts the others one at a time. The plan waits for the whole procedure.
    Restore {
        /// Affected member.
        target: Target,
    },
}
