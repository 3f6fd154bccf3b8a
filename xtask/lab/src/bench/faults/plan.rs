//! The rows of the matrix, and the aims of each.

use std::fmt;

use clap::ValueEnum;
use clap::builder::PossibleValue;

use crate::machine::Impairment;

/// Aim for the time until the cause is named, and until a pod or a voter is replaced.
pub(crate) const REACTION_S: f64 = 30.0;

/// A fault of the victim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Restart,
    Death,
    RebootWithoutQuorum,
    Overlayfs,
    HungDiskThenLeaderRestart,
    Impaired(Impairment),
    /// Not in the matrix. It has no victim.
    Busy,
}

impl ValueEnum for Fault {
    fn value_variants<'a>() -> &'a [Self] {
        use Fault::*;
        static ALL: std::sync::LazyLock<Vec<Fault>> = std::sync::LazyLock::new(|| {
            let own = [
                Restart,
                Death,
                RebootWithoutQuorum,
                Overlayfs,
                HungDiskThenLeaderRestart,
            ];
            let shared = Impairment::value_variants().iter().copied().map(Impaired);
            own.into_iter().chain(shared).collect()
        });
        &ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        let (name, help) = match self {
            Self::Impaired(impairment) => return impairment.to_possible_value(),
            Self::Restart => ("restart", "The member restarts, which must move nothing"),
            Self::Death => ("death", "The machine loses power"),
            Self::RebootWithoutQuorum => (
                "reboot-without-quorum",
                "All machines lose power, and only this one boots; a node boots with one voter",
            ),
            Self::Overlayfs => ("overlayfs", "The machine reboots with its data directory on overlayfs"),
            Self::HungDiskThenLeaderRestart => (
                "hung-disk-leader-restart",
                "The disk hangs, and a healthy leader restarts",
            ),
            Self::Busy => ("busy", "All processors are busy, and all disks are slow"),
        };
        Some(PossibleValue::new(name).help(help))
    }
}

/// The role of the member that has the fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Victim {
    /// The leader
    Leader,
    /// Another voter
    Follower,
    /// A member of the class node
    Node,
}

/// The value of `--pod-encryption`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Encryption {
    Off,
    On,
}

/// Returns a value as it is written on the command line.
pub(crate) fn name(value: &impl ValueEnum) -> String {
    let value = value.to_possible_value();
    value.map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// One row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Case {
    pub fault: Fault,
    pub victim: Victim,
    pub encryption: Encryption,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (fault, victim, encryption) = (name(&self.fault), name(&self.victim), name(&self.encryption));
        write!(f, "{fault} on the {victim}, encryption {encryption}")
    }
}

/// The aim for a reaction of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expect {
    /// It happens within [`REACTION_S`].
    Soon,
    Never,
    Either,
}

/// The aims of a row.
pub(crate) struct Aims {
    /// The time after which no request may fail.
    pub outage_s: Option<f64>,
    /// The alarms and states that name the cause. If there are none, nothing needs to be named.
    pub causes: &'static [&'static str],
    pub pod: Expect,
    pub voter: Expect,
}

impl Case {
    /// Returns the row's aims.
    pub(crate) fn aims(self) -> Aims {
        use Expect::*;
        use Impairment::*;
        let (causes, pod, voter): (&[&str], _, _) = match self.fault {
            Fault::Restart | Fault::Busy | Fault::Impaired(SlowDisk) => (&[], Never, Never),
            Fault::Death | Fault::Impaired(PulledCable) => (&["dead"], Soon, Soon),
            Fault::RebootWithoutQuorum => (&["no quorum"], Either, Either),
            Fault::Overlayfs => (&["RuntimeFailed"], Either, Either),
            Fault::HungDiskThenLeaderRestart | Fault::Impaired(FrozenDisk | HungDisk | HungFsync) => {
                (&["DiskStalled"], Soon, Soon)
            }
            Fault::Impaired(IoErrors | ReadOnlyDisk | ShutDownDisk) => (&["DiskFailed"], Soon, Soon),
            Fault::Impaired(FullDisk) => (&["DiskFull", "DiskPressure"], Either, Either),
            // WireGuard's packets take the mesh instead.
            Fault::Impaired(BlockedOverlay | SizeLimit) if self.encryption == Encryption::On => (&[], Never, Either),
            Fault::Impaired(BlockedOverlay | SizeLimit) => (&["NetworkBlocked", "PathFaulty"], Soon, Either),
            Fault::Impaired(BlockedMesh | OneWay) => (&["NetworkBlocked", "PathFaulty", "dead"], Soon, Either),
            Fault::Impaired(Loss) => (&["NetworkLossy", "PathFaulty"], Soon, Either),
            Fault::Impaired(Flapping) => (&["NetworkFlapping", "PathFaulty"], Soon, Either),
            Fault::Impaired(PartialPartition) => (&["PathFaulty"], Either, Either),
        };
        Aims {
            outage_s: (self.fault != Fault::Busy).then_some(if self.fault == Fault::Death { 3.0 } else { 15.0 }),
            causes,
            pod,
            // No voter has a fault then.
            voter: if self.victim == Victim::Node { Never } else { voter },
        }
    }
}
