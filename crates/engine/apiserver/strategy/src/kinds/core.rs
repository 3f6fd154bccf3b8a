//! Strategies of Namespaces, Nodes, Events, Secrets, ServiceAccounts and LimitRanges.

use engenho_apimachinery::json::items;
use engenho_features::Feature;
use engenho_patch::meta;
use serde_json::{Value, json};

use crate::gate::Gate;
use crate::json;
use crate::kind::{Deletion, GcPolicy, Kind, Status, Subresource};
use crate::selectable::Selectable;

/// The label that holds a Namespace's own name.
const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";
/// The finalizer that the namespace controller removes.
const NAMESPACE_FINALIZER: &str = "kubernetes";

pub(super) const NAMESPACE: Kind = Kind {
    status: Status::Reset(|| json!({"phase": "Active"})),
    on_decode: Some(label_namespace),
    on_create: Some(|namespace, _| {
        let mut finalizers = items(&namespace["spec"]["finalizers"]).to_vec();
        if !finalizers.iter().any(|name| name == NAMESPACE_FINALIZER) {
            finalizers.push(NAMESPACE_FINALIZER.into());
        }
        json::set(namespace, "spec.finalizers", finalizers);
        Vec::new()
    }),
    on_update: Some(|new, old, _| json::restore(new, old, "spec.finalizers")),
    canonicalize: Some(|namespace, _| label_namespace(namespace)),
    subresources: &[
        Subresource::STATUS,
        Subresource {
            name: "finalize",
            keeps: &["status"],
            reset_fields: &["status"],
            ..Subresource::STATUS
        },
    ],
    selectable: Selectable::of(&["status.phase"]),
    deletion: Deletion {
        begin: Some(|namespace, now| {
            json::set(namespace, "metadata.deletionTimestamp", now);
            json::set(namespace, "status.phase", "Terminating");
        }),
        is_blocked: Some(|namespace| json::is_set(&namespace["spec"]["finalizers"])),
        ..Deletion::DEFAULT
    },
    ..Kind::DEFAULT
};

fn label_namespace(namespace: &mut Value) {
    let name = meta::name(namespace).to_owned();
    if !name.is_empty() {
        meta::set_label(namespace, NAMESPACE_NAME_LABEL, &name);
    }
}

pub(super) const NODE: Kind = Kind {
    // A kubelet registers its Node with a status.
    status: Status::WritableOnCreate,
    gates: &[
        // DynamicKubeletConfig.
        Gate::withdrawn(&["spec.configSource"]),
        Gate::withdrawn(&["status.config"]),
        Gate::new(
            Feature::InPlacePodVerticalScalingSchedulerPreemption,
            &["spec.podPreemptionPolicy"],
        ),
        Gate::new(Feature::NodeDeclaredFeatures, &["status.declaredFeatures"]),
        Gate::new(
            Feature::KubeletInUserNamespace,
            &["status.nodeInfo.runningInUserNamespace"],
        ),
    ],
    selectable: Selectable::of(&["spec.unschedulable"]),
    ..Kind::WITH_STATUS
};

pub(super) const EVENT: Kind = Kind {
    create_on_update: true,
    selectable: Selectable::of(&[
        "metadata.namespace",
        "involvedObject.kind",
        "involvedObject.namespace",
        "involvedObject.name",
        "involvedObject.uid",
        "involvedObject.apiVersion",
        "involvedObject.resourceVersion",
        "involvedObject.fieldPath",
        "reason",
        "reportingComponent",
        "source",
        "type",
    ]),
    deletion: Deletion {
        gc_policy: GcPolicy::Unsupported,
        ..Deletion::DEFAULT
    },
    ..Kind::DEFAULT
};

/// An Event as `events.k8s.io/v1` serves it.
pub(super) const EVENT_V1: Kind = Kind {
    selectable: Selectable::of(&[
        "metadata.namespace",
        "regarding.kind",
        "regarding.namespace",
        "regarding.name",
        "regarding.uid",
        "regarding.apiVersion",
        "regarding.resourceVersion",
        "regarding.fieldPath",
        "reason",
        "reportingController",
        "type",
    ]),
    ..EVENT
};

pub(super) const SECRET: Kind = Kind {
    selectable: Selectable::of(&["metadata.namespace", "type"]),
    ..Kind::DEFAULT
};

pub(super) const SERVICE_ACCOUNT: Kind = Kind {
    on_create: Some(|account, _| {
        keep_only_secret_names(account);
        Vec::new()
    }),
    on_update: Some(|account, _, _| keep_only_secret_names(account)),
    ..Kind::DEFAULT
};

fn keep_only_secret_names(account: &mut Value) {
    json::remove(
        account,
        "secrets.*.apiVersion|fieldPath|kind|namespace|resourceVersion|uid",
    );
}

pub(super) const LIMIT_RANGE: Kind = Kind {
    create_on_update: true,
    // Upstream names a nameless LimitRange with a random UUID.
    on_create: Some(|range, _| {
        if meta::name(range).is_empty() {
            let uid = meta::uid(range).to_owned();
            meta::set_name(range, &uid);
        }
        Vec::new()
    }),
    ..Kind::DEFAULT
};
