//! Bugs that are injected into `engenho-replication`, to show that the simulation notices them.

use std::ops::Range;

use engenho_replication::mutation;

use crate::Invariant::{self, *};

/// The name of each bug, the invariant that it must violate, and what it does.
const MUTATIONS: &[(&str, Invariant, &str)] = &[
    ("trust-rebooted", Reads, "a rebooted copy goes on without the others"),
    (
        "never-renew",
        Reads,
        "the record does not learn of the writes in an epoch",
    ),
    (
        "freeze-for-spare",
        Liveness,
        "a spare node's record from a discarded restore stops the volume",
    ),
    (
        "write-overtakes",
        Durability,
        "a write passes a resync's copy on the primary's own replica",
    ),
    ("reopen-intact", Reads, "a replica counts as intact after a failed sync"),
    (
        "overwrite-unseen",
        Divergence,
        "the choice of a copy overwrites a newer one that was absent",
    ),
    (
        "no-fallback",
        Fallback,
        "a resync overwrites its target's only whole state",
    ),
    (
        "reuse-fallback",
        Fallback,
        "the state before an earlier resync stands in for the last one",
    ),
    (
        "drop-fallback-early",
        Fallback,
        "the old state is deleted before the new one is durable",
    ),
    ("skip-revert", Fallback, "half of a resync is served as the chosen copy"),
    (
        "forget-trailing",
        Durability,
        "a target joins without writes that were acknowledged before it answered",
    ),
    (
        "trail-joining",
        Durability,
        "writes do not wait for a target that may already be in sync",
    ),
    (
        "ignore-stop",
        Liveness,
        "the primary waits for a replica that has announced its stop",
    ),
    (
        "overwrite-diverged",
        Divergence,
        "a rolled-back copy overwrites a newer one that returns",
    ),
    (
        "remove-unexamined",
        Divergence,
        "a replaced copy is deleted although it may be the newer one",
    ),
    (
        "forget-departures",
        Divergence,
        "the evidence of a fork lasts only one session",
    ),
    (
        "depart-early",
        Divergence,
        "a failover during a checkpoint counts as a fork",
    ),
    (
        "never-confirm",
        Convergence,
        "replicas keep no evidence of each other's progress",
    ),
    (
        "trust-answers",
        Convergence,
        "a replica is believed to have all that it once answered",
    ),
    (
        "oldest-source",
        Reads,
        "a copy that was rolled back slightly overwrites a current one",
    ),
    (
        "keep-rolled-back-device",
        Reads,
        "a device continues with the cache of an earlier time",
    ),
    (
        "forget-served",
        Reads,
        "the record accepts a copy from an earlier epoch",
    ),
    (
        "ignore-fork",
        Convergence,
        "a resync trusts the bitmaps of a source that was rolled back",
    ),
    (
        "keep-damaged",
        Liveness,
        "an image that cannot be opened is never replaced",
    ),
    (
        "ignore-doubt",
        Reads,
        "a copy that fails its checksums overwrites a good one",
    ),
    ("any-source", Reads, "a rebooted replica overwrites an intact one"),
    ("copy-unlocked", Durability, "a copy overwrites a newer write"),
    ("drop-last-copy", LastCopy, "the planner drops every faulty replica"),
    (
        "drop-without-commit",
        Durability,
        "the primary goes on without a replica that is still in sync",
    ),
    (
        "first-answer-wins",
        Durability,
        "one replica's answer acknowledges a flush",
    ),
    (
        "forget-missed",
        Durability,
        "bitmaps are cleared while a replica is away",
    ),
    ("ignore-full-disk", Durability, "a write to a full disk is acknowledged"),
    ("ignore-reboot", Reads, "a rebooted replica counts as intact"),
    ("ignore-seed", Durability, "a clone starts empty"),
    ("join-unflushed", Durability, "a resync ends without a flush"),
    (
        "keep-resync-progress",
        Durability,
        "a resync continues after its target lost writes",
    ),
    (
        "never-survey",
        Durability,
        "a new replica receives only the marked regions",
    ),
    ("always-survey", Economy, "every resync compares the whole volume"),
    ("no-fence", SingleWriter, "a replica accepts any primary and epoch"),
    ("no-resend", Liveness, "unanswered I/O is forgotten after a reconnect"),
    (
        "obey-old-session",
        SingleWriter,
        "a replica executes the requests of a fenced connection",
    ),
    (
        "promote-early",
        Durability,
        "a resync target is promoted before it has joined",
    ),
    ("read-target", Reads, "a resync target serves reads"),
    (
        "recover-without-proof",
        Durability,
        "a restore continues from the first replica that reports",
    ),
    (
        "remove-early",
        LastCopy,
        "a stale replica is deleted before its replacement is in sync",
    ),
    (
        "retry-flush",
        Durability,
        "a flush that succeeds after a failed one is believed",
    ),
    (
        "reuse-cut",
        Snapshot,
        "copies from different barriers count as one snapshot",
    ),
    (
        "revive-device",
        Reads,
        "a device continues although its unflushed writes are lost",
    ),
    (
        "no-salvage",
        Scrub,
        "a region that is damaged on every copy is given up",
    ),
    ("scrub-no-repair", Scrub, "a scrub ignores a wrong copy"),
    ("skip-flush", Durability, "a replica answers a flush without syncing"),
    (
        "skip-reconcile",
        Convergence,
        "a new primary does not compare the marked regions",
    ),
    ("snapshot-target", Snapshot, "a resync target takes a snapshot"),
    (
        "source-bitmap-only",
        Convergence,
        "a resync keeps writes that only its target has",
    ),
    ("trust-restored-record", Durability, "a rewound in-sync set is believed"),
    (
        "unmark-unflushed",
        Durability,
        "a checkpoint unmarks regions written after its flush",
    ),
    (
        "volatile-bitmap",
        Convergence,
        "the write-intent bitmap is kept only in memory",
    ),
];

/// Returns the names of the bugs.
pub fn names() -> impl Iterator<Item = &'static str> {
    MUTATIONS.iter().map(|(name, ..)| *name)
}

/// Runs each bug until a seed violates its invariant. Returns false if one survives all seeds.
pub fn catch_all(seeds: Range<u64>, only: Option<&str>) -> bool {
    let mut all_caught = true;
    for (name, invariant, description) in MUTATIONS
        .iter()
        .filter(|(name, ..)| only.is_none_or(|only| only == *name))
    {
        mutation::set(Some(name));
        let violates = |seed: &u64| crate::run(*seed, false).is_err_and(|violation| violation.invariant == *invariant);
        let seed = seeds.clone().find(violates);
        mutation::set(None);
        match seed.filter(|seed| crate::run(*seed, false).is_ok()) {
            Some(seed) => println!("{name}: caught by {invariant:?} at seed {seed}"),
            None => {
                println!("{name}: NOT CAUGHT: {description}");
                all_caught = false;
            }
        }
    }
    all_caught
}
