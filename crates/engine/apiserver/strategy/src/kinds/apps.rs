//! Strategies of the `apps/v1` workloads, ReplicationControllers and PodTemplates.

use engenho_features::Feature;
use engenho_patch::meta;
use serde_json::{Value, json};

use crate::gate::Gate;
use crate::generation::{self, Generation};
use crate::kind::{Deletion, GcPolicy, Kind, Status, Subresource};
use crate::selectable::Selectable;

/// The annotation in which `apps/v1` carries a DaemonSet's template generation.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";
const TERMINATING_REPLICAS: Gate = Gate::new(
    Feature::DeploymentReplicaSetTerminatingReplicas,
    &["status.terminatingReplicas"],
);

/// A kind with `spec.template` and a status.
pub(super) const WORKLOAD: Kind = Kind {
    generation: Generation::SPEC,
    pod_spec: Some("spec.template.spec"),
    ..Kind::WITH_STATUS
};

pub(super) const POD_TEMPLATE: Kind = Kind {
    generation: Generation::Tracks(&["template"]),
    pod_spec: Some("template.spec"),
    ..Kind::DEFAULT
};

pub(super) const REPLICATION_CONTROLLER: Kind = Kind {
    status: Status::Reset(|| json!({"replicas": 0})),
    selectable: Selectable::of(&["metadata.namespace", "status.replicas"]),
    deletion: Deletion {
        gc_policy: GcPolicy::OrphanDependents,
        ..Deletion::DEFAULT
    },
    ..WORKLOAD
};

pub(super) const REPLICA_SET: Kind = Kind {
    status: Status::Reset(|| json!({"replicas": 0})),
    gates: &[TERMINATING_REPLICAS],
    ..WORKLOAD
};

pub(super) const DEPLOYMENT: Kind = Kind {
    // Annotations count because the controller copies them to the ReplicaSets.
    generation: Generation::Tracks(&["spec", "metadata.annotations"]),
    gates: &[TERMINATING_REPLICAS],
    subresources: &[Subresource {
        keeps: &["spec", "metadata.labels"],
        reset_fields: &["spec", "metadata.labels"],
        ..Subresource::STATUS
    }],
    ..WORKLOAD
};

pub(super) const STATEFUL_SET: Kind = Kind {
    status: Status::Reset(|| json!({"replicas": 0, "availableReplicas": 0})),
    gates: &[Gate::new(
        Feature::MaxUnavailableStatefulSet,
        &["spec.updateStrategy.rollingUpdate.maxUnavailable"],
    )],
    ..WORKLOAD
};

pub(super) const DAEMON_SET: Kind = Kind {
    status: Status::Reset(
        || json!({"currentNumberScheduled": 0, "numberMisscheduled": 0, "desiredNumberScheduled": 0, "numberReady": 0}),
    ),
    on_decode: Some(|set| {
        if meta::annotation(set, TEMPLATE_GENERATION).is_none() {
            set_template_generation(set, 0);
        }
    }),
    on_create: Some(|set, _| {
        let first = template_generation(set).max(1);
        set_template_generation(set, first);
        Vec::new()
    }),
    on_update: Some(|new, old, _| {
        let changed = !generation::equal(&new["spec"]["template"], &old["spec"]["template"], false);
        set_template_generation(new, template_generation(old).saturating_add(changed.into()));
    }),
    subresources: &[Subresource {
        on_update: Some(|new, old, _| set_template_generation(new, template_generation(old))),
        ..Subresource::STATUS
    }],
    ..WORKLOAD
};

fn template_generation(set: &Value) -> i64 {
    let annotation = meta::annotation(set, TEMPLATE_GENERATION);
    annotation.and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn set_template_generation(set: &mut Value, generation: i64) {
    meta::set_annotation(set, TEMPLATE_GENERATION, &generation.to_string());
}
