//! Strategies of Leases, RBAC, PodDisruptionBudgets, PriorityClasses, RuntimeClasses and API Priority and Fairness.

use engenho_features::Feature;
use serde_json::json;

use crate::gate::Gate;
use crate::generation::Generation;
use crate::kind::{Kind, Status, Subresource};

pub(super) const LEASE: Kind = Kind {
    create_on_update: true,
    unconditional_update: false,
    gates: &[
        Gate::new(Feature::CoordinatedLeaderElection, &["spec.strategy"]),
        Gate::new(Feature::CoordinatedLeaderElection, &["spec.preferredHolder"]),
    ],
    ..Kind::DEFAULT
};

/// Roles, ClusterRoles and their bindings.
pub(super) const RBAC: Kind = Kind {
    create_on_update: true,
    ..Kind::DEFAULT
};

pub(super) const POD_DISRUPTION_BUDGET: Kind = Kind {
    status: Status::Reset(
        || json!({"disruptionsAllowed": 0, "currentHealthy": 0, "desiredHealthy": 0, "expectedPods": 0}),
    ),
    generation: Generation::SPEC,
    unconditional_update: false,
    ..Kind::WITH_STATUS
};

pub(super) const PRIORITY_CLASS: Kind = Kind {
    generation: Generation::Tracks(&[]),
    ..Kind::DEFAULT
};

pub(super) const RUNTIME_CLASS: Kind = Kind {
    create_on_update: true,
    unconditional_update: false,
    ..Kind::DEFAULT
};

/// FlowSchemas and PriorityLevelConfigurations.
pub(super) const FLOW_CONTROL: Kind = Kind {
    generation: Generation::SPEC,
    subresources: &[Subresource {
        keeps: &[
            "spec",
            "metadata.generateName",
            "metadata.uid",
            "metadata.deletionGracePeriodSeconds",
        ],
        ..Subresource::STATUS_ONLY
    }],
    ..Kind::WITH_STATUS
};
