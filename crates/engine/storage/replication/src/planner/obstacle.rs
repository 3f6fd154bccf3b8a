//! The planner's messages to the operator. Each names its cause and the way out.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The most nodes that a message names for one cause.
const NAMES_MAX: usize = 5;

/// The reason that a volume cannot reach its desired state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("the cluster has no further node for a replica; add a node")]
    TooFewNodes,
    #[error("no node can take a replica: {0}")]
    NoNode(Causes),
    #[error("the volume has too many stale replicas to place another: {0}")]
    TooManyReplicas(Causes),
    #[error("no node that holds the source snapshot can take the volume: {0}")]
    NoSeed(Causes),
    #[error("no node has a finished copy of the source snapshot; wait for it, or use another source if it is lost")]
    SeedMissing,
    #[error(
        "no in-sync replica is available: {0}; failing that, choose an older copy with `engenho volume recover`, or \
         restore a backup"
    )]
    Unavailable(Causes),
    #[error(
        "the cluster was restored, and the newest copy is not known: {0}; failing that, choose a copy with \
         `engenho volume recover` or, if none is left, restore a backup with `engenho volume restore`"
    )]
    Undecided(Causes),
    #[error(
        "the copy on {0} was rolled back to an earlier state; bring back a current copy, or accept the loss of later \
         writes with `engenho volume recover`"
    )]
    RolledBack(String),
    #[error(
        "the copy on {copy} has rebooted, and only another copy can show that it has the latest writes: {others}; failing \
         that, continue from it with `engenho volume recover --from {copy}`, which loses nothing unless that machine \
         was started from a VM snapshot or a disk backup"
    )]
    Unverified { copy: String, others: Causes },
    #[error(
        "the volume runs on a copy that was rolled back or chosen, and the writes that it lost are kept on {}; choose \
         the copy to continue from with `engenho volume recover --from NODE`, which overwrites the others",
        list(.0)
    )]
    Diverged(BTreeSet<String>),
    #[error(
        "a replica cannot be rebuilt, because no copy can read the MiB at byte {0}; overwrite the damaged file, or \
         delete it and run fstrim, or restore a backup"
    )]
    Unreadable(u64),
}

/// The reason that a node is of no use to a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    Left,
    Down,
    Unreachable,
    Silent,
    NoImage,
    Incomplete,
    Evacuated,
    Removing,
    Failing,
    Ineligible,
    NoRoom,
}

impl Cause {
    /// Returns the state of the node, and the remedy.
    fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::Left => ("not in the cluster", "join the machine under its old name"),
            Self::Down => ("down", "start the member"),
            Self::Unreachable => ("not answering the primary", "check the replication port and the disk"),
            Self::Silent => ("not reporting", "check the member's log"),
            Self::NoImage => ("without a usable image", "mount or repair its disk"),
            Self::Incomplete => ("left with an unfinished resync", "bring back its source"),
            Self::Evacuated => ("evacuated", "add a node, or run `engenho volume evacuate --cancel`"),
            Self::Removing => ("still deleting a replica", "wait"),
            Self::Failing => (
                "failing to create or resync a replica",
                "check the disk and the replication port",
            ),
            Self::Ineligible => (
                "cordoned, outside the allowed topologies or unable to run volumes",
                "uncordon, or run `engenho doctor` there",
            ),
            Self::NoRoom => ("short of disk space", "free some, or delete snapshots"),
        }
    }
}

/// The nodes behind an obstacle, by cause.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Causes(BTreeMap<Cause, BTreeSet<String>>);

impl Causes {
    pub(super) fn new<'a>(nodes: impl IntoIterator<Item = (&'a str, Cause)>) -> Self {
        let mut causes = Self::default();
        for (node, cause) in nodes {
            causes.0.entry(cause).or_default().insert(node.to_owned());
        }
        causes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Display for Causes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.0.iter().map(|(cause, nodes)| {
            let (state, remedy) = cause.texts();
            let verb = if nodes.len() == 1 { "is" } else { "are" };
            format!("{} {verb} {state} ({remedy})", list(nodes))
        });
        formatter.write_str(&parts.collect::<Vec<_>>().join(", "))
    }
}

fn list(nodes: &BTreeSet<String>) -> String {
    let names: Vec<&str> = nodes.iter().map(String::as_str).take(NAMES_MAX).collect();
    match &names[..] {
        _ if nodes.len() > NAMES_MAX => format!("{} and {} more", names.join(", "), nodes.len() - NAMES_MAX),
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => names.concat(),
    }
}
