//! Table of all mutations.

use super::Mutation;

/// All mutations, sorted by name.
pub const MUTATIONS: &[Mutation] = &[
    Mutation {
        name: "accept-old-fence",
        description: "a write fenced with a different term is applied",
        caught_by: &["fences"],
        cases: &[
            ("minority-leader-keeps-writing", 0),
            ("minority-leader-keeps-writing", 1),
        ],
    },
    Mutation {
        name: "adopt-unsigned",
        description: "a control member adopts a witness's entries without checking their signatures",
        caught_by: &["integrity"],
        cases: &[("dishonest-witness", 0)],
    },
    Mutation {
        name: "apply-twice",
        description: "the deduplication table treats every request as new",
        caught_by: &["acknowledged", "linearizability"],
        cases: &[("", 6), ("minority-leader-keeps-writing", 0)],
    },
    Mutation {
        name: "blame-by-nodes",
        description: "a member finds its own network at fault when only its paths to nodes are down",
        caught_by: &["condemnation"],
        cases: &[("nodes-lie-about-health", 0)],
    },
    Mutation {
        name: "count-learners",
        description: "a restarting replica counts the learners in its log as voters",
        caught_by: &["leader completeness", "state machine safety", "acknowledged"],
        cases: &[("standbys-do-not-vote", 0), ("standbys-do-not-vote", 1)],
    },
    Mutation {
        name: "drop-watch-event",
        description: "some watch events are dropped",
        caught_by: &["watch"],
        cases: &[("fair-weather", 0)],
    },
    Mutation {
        name: "fixed-timeout",
        description: "the election timeout does not adapt",
        caught_by: &["progress"],
        cases: &[("slow-disks", 0), ("slow-disks", 1)],
    },
    Mutation {
        name: "forget-vote",
        description: "the persisted vote is not loaded after a restart",
        caught_by: &["election safety", "monotonic"],
        cases: &[("power-cut-everywhere", 0), ("servers-go-down-in-turn", 0)],
    },
    Mutation {
        name: "ignore-closed-port",
        description: "followers wait out the election timeout although the leader's port is closed",
        caught_by: &["progress"],
        cases: &[("leader-is-killed", 0)],
    },
    Mutation {
        name: "ignore-epoch",
        description: "connections outlive their epoch, and a replica accepts messages from a different epoch",
        caught_by: &["log matching", "state machine safety", "revisions"],
        cases: &[("recover-after-lost-majority", 8)],
    },
    Mutation {
        name: "ignore-links",
        description: "votes do not move to members with better links",
        caught_by: &["progress"],
        cases: &[("relay-stops-mattering", 0)],
    },
    Mutation {
        name: "ignore-relays",
        description: "members report relayed links as direct",
        caught_by: &["relays"],
        cases: &[("relay-is-lost", 0)],
    },
    Mutation {
        name: "ignore-shared-faults",
        description: "pods and votes move although most members are unhealthy",
        caught_by: &["shared faults"],
        cases: &[("hung-majority", 0)],
    },
    Mutation {
        name: "keep-surplus",
        description: "voters in excess of the formation are not demoted",
        caught_by: &["liveness"],
        cases: &[("nobody-has-a-majority", 0)],
    },
    Mutation {
        name: "local-apply",
        description: "a transaction reads the state seen by local watchers instead of the replicated state",
        caught_by: &["state machine safety"],
        cases: &[("minority-leader-keeps-writing", 0)],
    },
    Mutation {
        name: "no-damper",
        description: "a demoted member has no cooldown",
        caught_by: &["the damper"],
        cases: &[("flapping-voter", 0), ("flapping-voter", 1)],
    },
    Mutation {
        name: "no-deadline",
        description: "transition phases have no deadline, so no transition is aborted",
        caught_by: &["one transition"],
        cases: &[
            ("newcomer-dies-while-it-learns", 0),
            ("newcomer-dies-while-it-learns", 1),
        ],
    },
    Mutation {
        name: "no-fence",
        description: "a member excluded by a recovery keeps running after it learns of the recovery",
        caught_by: &["no split brain", "expelled"],
        cases: &[("recover-after-lost-majority", 0), ("recover-after-lost-majority", 1)],
    },
    Mutation {
        name: "obey-recovery",
        description: "a partition that has a quorum accepts a recovery",
        caught_by: &["quorum"],
        cases: &[("recover-beside-a-quorum", 0), ("recover-beside-a-quorum", 1)],
    },
    Mutation {
        name: "open-calls",
        description: "nodes and witnesses may request the cluster keys and certificates",
        caught_by: &["confidentiality"],
        cases: &[("dishonest-witness", 0), ("dishonest-node", 0)],
    },
    Mutation {
        name: "open-proposals",
        description: "nodes and witnesses may propose any command",
        caught_by: &["integrity"],
        cases: &[("dishonest-node", 0), ("dishonest-witness", 0)],
    },
    Mutation {
        name: "promote-two",
        description: "a second transition begins while one is in flight, and replaces it",
        caught_by: &["one transition"],
        cases: &[("stuck-learner", 0), ("promotion-that-hangs", 0)],
    },
    Mutation {
        name: "raise-level-early",
        description: "the format level is raised without checking the members' binaries",
        caught_by: &["levels"],
        cases: &[("mixed-levels", 0), ("mixed-levels", 1)],
    },
    Mutation {
        name: "read-without-index",
        description: "a linearizable read is served from the local replica without a read index",
        caught_by: &["linearizability", "lists"],
        cases: &[("minority-leader-keeps-writing", 0)],
    },
    Mutation {
        name: "reuse-revisions",
        description: "a new epoch does not bump the revision",
        caught_by: &["revisions"],
        cases: &[("restore-from-snapshot", 0), ("restore-from-snapshot", 1)],
    },
    Mutation {
        name: "seal-unverified",
        description: "a seal with too few signatures is proposed, and accepted without verification",
        caught_by: &["the chain"],
        cases: &[("fair-weather", 0)],
    },
    Mutation {
        name: "serve-expelled",
        description: "expelled keys are accepted like admitted ones",
        caught_by: &["expelled"],
        cases: &[("expelled-returns", 0)],
    },
    Mutation {
        name: "short-lease",
        description: "leases expire after half of their TTL",
        caught_by: &["leases"],
        cases: &[("fair-weather", 0)],
    },
    Mutation {
        name: "skip-fsync",
        description: "the log reports entries as durable without an fsync",
        caught_by: &["acknowledged", "leader completeness"],
        cases: &[("power-cut-everywhere", 0), ("torn-logs", 0)],
    },
    Mutation {
        name: "snapshot-forgets",
        description: "a snapshot omits one key",
        caught_by: &["state machine safety"],
        cases: &[("learner-and-snapshot", 0)],
    },
    Mutation {
        name: "stale-list",
        description: "a list is served from the local replica without a read index",
        caught_by: &["lists"],
        cases: &[("minority-leader-keeps-writing", 0)],
    },
    Mutation {
        name: "trust-empty-log",
        description: "a voter that lost its log votes with an empty one",
        caught_by: &["leader completeness", "state machine safety", "acknowledged"],
        cases: &[("lost-log", 2)],
    },
    Mutation {
        name: "trust-relayed-gossip",
        description: "heartbeats and values relayed by a node or witness are trusted",
        caught_by: &["availability"],
        cases: &[("dishonest-node", 0)],
    },
    Mutation {
        name: "unsafe-removal",
        description: "live voters are removed first, without checking that a live majority remains",
        caught_by: &["voters"],
        cases: &[("smaller-formation-with-dead-voters", 0)],
    },
    Mutation {
        name: "witness-leads",
        description: "a witness's appends and vote requests are accepted at format level 3",
        caught_by: &["integrity"],
        cases: &[("dishonest-witness", 0)],
    },
];
