//! Strategies of the Dynamic Resource Allocation (DRA) kinds in `resource.k8s.io`.

use engenho_apimachinery::json::items;
use engenho_features::{Feature, KubernetesVersion};
use engenho_validation::FieldError;
use serde_json::Value;

use crate::gate::{self, Gate};
use crate::generation::Generation;
use crate::kind::{Kind, Subresource};
use crate::selectable::Selectable;
use crate::{Request, json};

/// The label of namespaces whose claims may have admin access to devices.
const ADMIN_ACCESS: &str = "resource.kubernetes.io/admin-access";
const SLICE_TAINTS: &str = "spec.devices.*.taints.*";

pub(super) const DEVICE_CLASS: Kind = Kind {
    generation: Generation::SPEC,
    gates: &[Gate::new(Feature::DRAExtendedResource, &["spec.extendedResourceName"])],
    ..Kind::DEFAULT
};

/// Kubernetes 1.34 does not drop `tolerations` and `distinctAttribute` from requests, although their gates are off.
pub(super) const RESOURCE_CLAIM: Kind = Kind {
    variant: Some(|features| (features.version() >= KubernetesVersion::V1_36).then_some(&RESOURCE_CLAIM_1_36)),
    ..RESOURCE_CLAIM_1_34
};

const RESOURCE_CLAIM_1_36: Kind = Kind {
    gates: &[
        Gate::new(
            Feature::DRADeviceTaints,
            &[
                "spec.devices.requests.*.exactly.tolerations",
                "spec.devices.requests.*.firstAvailable.*.tolerations",
            ],
        ),
        Gate::new(
            Feature::DRAConsumableCapacity,
            &[
                "spec.devices.constraints.*.distinctAttribute",
                "spec.devices.requests.*.exactly.capacity",
                "spec.devices.requests.*.firstAvailable.*.capacity",
                "status.allocation.devices.results.*.shareID|consumedCapacity",
                "status.devices.*.shareID",
            ],
        ),
        Gate::new(
            Feature::DRADeviceBindingConditions,
            &["status.allocation.devices.results.*.bindingConditions|bindingFailureConditions"],
        ),
        Gate::new(
            Feature::DRADerivedAttributes,
            &[
                "spec.devices.requests.*.exactly.derivedAttributes",
                "spec.devices.requests.*.firstAvailable.*.derivedAttributes",
            ],
        ),
        Gate::new(
            Feature::DRAOptionalNodeOperations,
            &["status.allocation.devices.results.*.skipNodeOperations"],
        ),
    ],
    subresources: &[Subresource {
        on_update: Some(drop_deallocated_devices),
        ..Subresource::STATUS_ONLY
    }],
    ..RESOURCE_CLAIM_1_34
};

const RESOURCE_CLAIM_1_34: Kind = Kind {
    gates: &[
        Gate::new(
            Feature::DRADeviceBindingConditions,
            &[
                "status.allocation.allocationTimestamp",
                "status.allocation.devices.results.*.bindingConditions|bindingFailureConditions",
            ],
        ),
        Gate::new(
            Feature::DRAConsumableCapacity,
            &[
                "spec.devices.requests.*.exactly.capacity",
                "spec.devices.requests.*.firstAvailable.*.capacity",
                "status.allocation.devices.results.*.shareID|consumedCapacity",
                "status.devices.*.shareID",
            ],
        ),
    ],
    namespace_label: Some(|new, old| match old {
        Value::Null => requested_admin_access(&new["spec"]),
        _ => allocated_admin_access(new).filter(|_| allocated_admin_access(old).is_none()),
    }),
    subresources: &[Subresource {
        keeps_metadata: true,
        on_update: Some(drop_deallocated_devices),
        ..Subresource::STATUS
    }],
    ..Kind::WITH_STATUS
};

/// Removes the entries of `status.devices` whose device this update deallocates.
fn drop_deallocated_devices(new: &mut Value, old: &Value, _: &Request<'_>) {
    let is_allocated = |claim: &Value, device: &Value| {
        let same = |result: &Value| {
            ["driver", "pool", "device", "shareID"]
                .iter()
                .all(|key| result[key] == device[key])
        };
        items(json::at(claim, "status.allocation.devices.results"))
            .iter()
            .any(same)
    };
    let mut devices = items(&new["status"]["devices"]).to_vec();
    devices.retain(|device| is_allocated(new, device) || !is_allocated(old, device));
    if devices.is_empty() {
        json::remove(new, "status.devices");
    } else {
        json::set(new, "status.devices", devices);
    }
}

pub(super) const RESOURCE_CLAIM_TEMPLATE: Kind = Kind {
    variant: Some(|features| (features.version() >= KubernetesVersion::V1_36).then_some(&RESOURCE_CLAIM_TEMPLATE_1_36)),
    ..RESOURCE_CLAIM_TEMPLATE_1_34
};

const RESOURCE_CLAIM_TEMPLATE_1_36: Kind = Kind {
    gates: &[
        Gate::new(
            Feature::DRADeviceTaints,
            &[
                "spec.spec.devices.requests.*.exactly.tolerations",
                "spec.spec.devices.requests.*.firstAvailable.*.tolerations",
            ],
        ),
        Gate::new(
            Feature::DRAConsumableCapacity,
            &[
                "spec.spec.devices.constraints.*.distinctAttribute",
                "spec.spec.devices.requests.*.exactly.capacity",
                "spec.spec.devices.requests.*.firstAvailable.*.capacity",
            ],
        ),
        Gate::new(
            Feature::DRADerivedAttributes,
            &[
                "spec.spec.devices.requests.*.exactly.derivedAttributes",
                "spec.spec.devices.requests.*.firstAvailable.*.derivedAttributes",
            ],
        ),
    ],
    ..RESOURCE_CLAIM_TEMPLATE_1_34
};

const RESOURCE_CLAIM_TEMPLATE_1_34: Kind = Kind {
    gates: &[Gate::new(
        Feature::DRAConsumableCapacity,
        &[
            "spec.spec.devices.requests.*.exactly.capacity",
            "spec.spec.devices.requests.*.firstAvailable.*.capacity",
        ],
    )],
    namespace_label: Some(|new, old| requested_admin_access(&new["spec"]["spec"]).filter(|_| old.is_null())),
    ..Kind::DEFAULT
};

const SLICE_GATES: &[Gate] = &[
    Gate::new(Feature::DRADeviceTaints, &["spec.devices.*.taints"]),
    Gate::new(
        Feature::DRAPartitionableDevices,
        &[
            "spec.sharedCounters|perDeviceNodeSelection",
            "spec.devices.*.consumesCounters|nodeName|nodeSelector|allNodes",
        ],
    ),
    Gate::new(
        Feature::DRADeviceBindingConditions,
        &["spec.devices.*.bindingConditions|bindingFailureConditions|bindsToNode"],
    ),
    Gate::new(
        Feature::DRAConsumableCapacity,
        &[
            "spec.devices.*.allowMultipleAllocations",
            "spec.devices.*.capacity.*.requestPolicy",
        ],
    ),
    Gate::new(
        Feature::DRANodeAllocatableResources,
        &["spec.devices.*.nodeAllocatableResourceMappings|nodeAllocatableResources"],
    ),
    Gate::new(
        Feature::DRADeviceCompatibilityGroups,
        &["spec.devices.*.consumesCounters.*.compatibilityGroups"],
    ),
    Gate::new(Feature::DRAOptionalNodeOperations, &["spec.skipNodeOperations"]),
    Gate::new(Feature::DRAPartitionableDevicesType, &["spec.partitionTypeAttribute"]),
    Gate::new(
        Feature::DRAListTypeAttributes,
        &["spec.devices.*.attributes.*.bools|ints|strings|versions"],
    ),
];

/// Disabled fields are dropped after the generation is set, so they increment it, as upstream.
pub(super) const RESOURCE_SLICE: Kind = Kind {
    generation: Generation::SPEC,
    on_write: Some(|new, old, features| gate::apply_all(SLICE_GATES, new, old, features)),
    on_create: Some(|slice, request| {
        stamp_taints(slice, SLICE_TAINTS, request);
        Vec::new()
    }),
    on_update: Some(|slice, _, request| stamp_taints(slice, SLICE_TAINTS, request)),
    selectable: Selectable {
        unsupported: |resource, label| {
            let version = resource.api_version();
            format!("field label not supported for {version}, Kind=ResourceSlice: {label}")
        },
        ..Selectable::of(&["spec.nodeName", "spec.driver"])
    },
    ..Kind::DEFAULT
};

/// The beta version, which is served before 1.37, accepts an update without a resourceVersion.
pub(super) const DEVICE_TAINT_RULE: Kind = Kind {
    variant: Some(|features| (features.version() < KubernetesVersion::V1_37).then_some(&DEVICE_TAINT_RULE_BETA)),
    unconditional_update: false,
    ..DEVICE_TAINT_RULE_BETA
};

const DEVICE_TAINT_RULE_BETA: Kind = Kind {
    generation: Generation::SPEC,
    on_create: Some(|rule, request| {
        stamp_taints(rule, "spec.taint", request);
        Vec::new()
    }),
    on_update: Some(|new, old, request| {
        // Tolerations count from the start of the effect.
        let [after, before] = [&*new, old].map(|rule| &rule["spec"]["taint"]);
        if after["effect"] != before["effect"] && after["timeAdded"] == before["timeAdded"] {
            json::remove(new, "spec.taint.timeAdded");
        }
        stamp_taints(new, "spec.taint", request);
    }),
    subresources: &[Subresource::STATUS_ONLY],
    ..Kind::WITH_STATUS
};

/// Defaults the `timeAdded` of the device taints at `pattern`, from which `tolerationSeconds` is counted.
fn stamp_taints(object: &mut Value, pattern: &str, request: &Request<'_>) {
    json::for_each(object, pattern, &mut |taint| {
        if taint["timeAdded"].is_null() {
            json::set(taint, "timeAdded", request.now);
        }
    });
}

fn requested_admin_access(spec: &Value) -> Option<(&'static str, FieldError)> {
    let mut requests = items(&spec["devices"]["requests"]).iter();
    let index = requests.position(|request| request["exactly"]["adminAccess"] == true)?;
    Some(admin_access(format!("spec.devices.requests[{index}].adminAccess")))
}

fn allocated_admin_access(claim: &Value) -> Option<(&'static str, FieldError)> {
    let mut results = items(json::at(claim, "status.allocation.devices.results")).iter();
    let index = results.position(|result| result["adminAccess"] == true)?;
    Some(admin_access(format!(
        "status.allocation.devices.results[{index}].adminAccess"
    )))
}

fn admin_access(field: String) -> (&'static str, FieldError) {
    let detail =
        format!("admin access to devices requires the `{ADMIN_ACCESS}: true` label on the containing namespace");
    (ADMIN_ACCESS, FieldError::forbidden(field, &detail))
}
