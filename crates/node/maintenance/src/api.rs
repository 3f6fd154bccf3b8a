//! The admin calls of maintenance, and the record of a drain or a reboot.

use std::collections::BTreeMap;

use engenho_admin::{Reach, Route, call};
use revoada_core::MemberId;
use revoada_core::command::Hold;
use serde::{Deserialize, Serialize};

/// Limit of every timeout.
pub const TIMEOUT_S_MAX: u64 = 24 * 3600;
/// The shortest timeout of a shutdown.
pub const SHUTDOWN_S_MIN: u64 = 15;

/// The options of a drain or a reboot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Options {
    /// Only returns the plan.
    pub dry_run: bool,
    /// Ignores disruption budgets.
    pub force: bool,
    /// Time for each step on each machine.
    pub timeout_s: u64,
}

/// Moves the pods and virtual IPs off a member. Its role is a call of its own.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Drain {
    /// The member's name, ID or ID prefix; `None` for the member that answers.
    pub member: Option<String>,
    /// The options.
    pub options: Options,
}

call!(Drain => Started, Route::post("/v1/drain", Reach::Cluster));

/// Lets a drained member's Node take pods and virtual IPs again.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Release {
    /// The member's name, ID or ID prefix.
    pub member: String,
}

call!(Release => Released, Route::post("/v1/release", Reach::Cluster));

/// Response to a [`Release`].
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Released {
    /// True if the Node was drained.
    pub was_drained: bool,
    /// True if the member is of the class node, which has no role to get back.
    pub is_node: bool,
}

/// Reboots machines, one at a time.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Reboot {
    /// The member's name, ID or ID prefix; `None` for all members.
    pub member: Option<String>,
    /// The options.
    pub options: Options,
}

call!(Reboot => Started, Route::post("/v1/reboot", Reach::Cluster));

/// A [`Reboot`] with a shell command for each machine.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RebootWithCommand {
    /// The reboot.
    pub reboot: Reboot,
    /// The command.
    pub command: String,
}

call!(RebootWithCommand => Started, Route::post("/v1/reboot/exec", Reach::ClusterAdmin));

/// Reads the latest drain or reboot. It names pods of any namespace, so the verb `get` is not enough.
#[derive(Serialize, Deserialize)]
pub struct GetOperation;

call!(GetOperation => Option<Operation>, Route::post("/v1/maintenance", Reach::Cluster));

/// Aborts the operation of this kind, or dismisses its failure.
#[derive(Serialize, Deserialize)]
pub struct Abort(pub Kind);

call!(Abort => Operation, Route::post("/v1/maintenance/abort", Reach::Cluster));

/// Response to a [`Drain`] or a [`Reboot`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Started {
    /// The plan of each machine, in their order.
    pub plan: Vec<MachinePlan>,
    /// The operation; `None` for a dry run, and for a drain that had nothing to move.
    pub operation: Option<Operation>,
    /// The members whose older release keeps a drain from moving pods.
    pub outdated: Vec<String>,
}

/// The expected effects on one machine.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MachinePlan {
    /// The member's name.
    pub name: String,
    /// The actions.
    pub actions: Vec<String>,
    /// The pods and addresses that cannot move, and anything else to know first.
    pub warnings: Vec<String>,
}

/// The kind of an [`Operation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    /// `engenho drain`
    Drain,
    /// `engenho reboot`
    Reboot,
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Drain => "drain",
            Self::Reboot => "reboot",
        })
    }
}

/// A drain or a reboot, as it is stored. Later releases must be able to read it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Operation {
    /// The start in Unix milliseconds, or later, so that no two are equal.
    pub id: u64,
    /// The cluster's epoch. A restored cluster ignores the operations of its original.
    pub epoch: u64,
    /// The kind.
    pub kind: Kind,
    /// The user who started it.
    pub by: String,
    /// The shell command for each machine.
    pub command: Option<String>,
    /// True if disruption budgets are ignored.
    pub force: bool,
    /// Time for each step on each machine.
    pub timeout_s: u64,
    /// The machines.
    pub machines: Vec<Machine>,
    /// The machine that is out of service.
    pub current: Option<Current>,
    /// The thing that the current step waits for; empty if there is none.
    pub waiting_for: String,
    /// The things that could not be done, such as pods that stayed.
    pub warnings: Vec<String>,
    /// The result, once it is decided.
    pub end: Option<End>,
    /// Time of the last change, in Unix milliseconds.
    pub updated_ms: u64,
}

impl Operation {
    /// Returns whether the operation has ended, and the leader has cleaned up after it.
    pub fn is_finished(&self) -> bool {
        self.end.is_some() && self.current.is_none()
    }
}

/// One machine of an [`Operation`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Machine {
    /// The member.
    pub id: MemberId,
    /// The member's name.
    pub name: String,
    /// True once it has been through all steps.
    pub is_done: bool,
}

/// The progress of one machine, with the state to return it to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Current {
    /// The member.
    pub id: MemberId,
    /// The member's name.
    pub name: String,
    /// The step.
    pub step: Step,
    /// By UID, the number of ready pods that each workload on the machine had.
    pub ready_pods: BTreeMap<String, usize>,
    /// True if the Node was drained already, and so stays that.
    pub was_drained: bool,
    /// True if the quorum needs the member's vote, so that a reboot moves it first.
    pub moves_role: bool,
    /// The member's hold.
    pub hold: Option<Hold>,
    /// The boot that the reboot must end.
    pub boot: Option<Boot>,
}

/// A step on one machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Step {
    /// Pods and virtual IPs move away.
    Drain,
    /// The command runs.
    Command,
    /// The machine reboots.
    Reboot,
    /// The member, its pods and its volumes become healthy.
    Recover,
}

/// Identifies a boot of a host, and a run of the member on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Boot {
    /// The kernel's boot ID.
    pub kernel: String,
    /// A random number of the member's process.
    pub process: u64,
    /// True if the member is its host's installed service. Otherwise it restarts and stops only itself.
    pub controls_host: bool,
}

/// The result of an [`Operation`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct End {
    /// The outcome.
    pub outcome: Outcome,
    /// The cause, with the next step.
    pub reason: String,
    /// True once an operator has acted on a failure.
    pub is_dismissed: bool,
}

/// The outcome of an [`Operation`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Outcome {
    /// Every machine is done.
    Completed,
    /// A step failed or timed out.
    Failed,
    /// An operator stopped it.
    Aborted,
}

/// Begins or aborts the shutdown of all members.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum Shutdown {
    /// Shut down.
    Begin {
        /// Time until the last member powers off.
        timeout_s: u64,
    },
    /// Start the pods again.
    Abort,
}

call!(Shutdown => Vec<MemberShutdown>, Route::post("/v1/shutdown", Reach::Cluster));

/// Asks every member for its stage in a shutdown.
#[derive(Serialize, Deserialize)]
pub struct GetShutdown;

call!(GetShutdown => Vec<MemberShutdown>, Route::get("/v1/shutdown", Reach::Cluster));

/// One member in a shutdown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MemberShutdown {
    /// The member's name.
    pub name: String,
    /// Its stage; `None` if it does not answer.
    pub stage: Option<Stage>,
    /// True if it powers its host off.
    pub controls_host: bool,
    /// True if its release cannot take part.
    pub is_outdated: bool,
}

/// The stages of a member in a shutdown, in their order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    /// It is not shutting down.
    #[default]
    Running,
    /// It stops its pods.
    StoppingPods,
    /// It waits for the other members' pods.
    PodsStopped,
    /// It unmounts its volumes.
    StoppingVolumes,
    /// It waits for the other members' volumes.
    VolumesStopped,
    /// It powers off. This cannot be aborted.
    PoweringOff,
}
