//! Strategies of the kinds that extend the API: CRDs, custom resources, APIServices, admission webhooks and policies.

use engenho_crd::conditions;
use engenho_features::{Feature, KubernetesVersion};
use engenho_patch::meta;
use serde_json::{Value, json};

use crate::gate::Gate;
use crate::generation::Generation;
use crate::json;
use crate::kind::{Deletion, Kind, Status, Subresource};
use crate::selectable::Selectable;

pub(super) const CUSTOM_RESOURCE: Kind = Kind {
    generation: Generation::AllButMetadata,
    unconditional_update: false,
    selectable: Selectable::of(&["metadata.namespace"]),
    ..Kind::DEFAULT
};

pub(super) const CUSTOM_RESOURCE_WITH_STATUS: Kind = Kind {
    variant: Some(|features| {
        (features.version() >= KubernetesVersion::V1_36).then_some(&CUSTOM_RESOURCE_WITH_STATUS_1_36)
    }),
    ..CUSTOM_RESOURCE_WITH_STATUS_1_34
};

/// No field manager owns metadata through `/status`.
const CUSTOM_RESOURCE_WITH_STATUS_1_36: Kind = Kind {
    subresources: &[Subresource {
        reset_fields: &["spec", "metadata"],
        ..CUSTOM_STATUS
    }],
    ..CUSTOM_RESOURCE_WITH_STATUS_1_34
};

const CUSTOM_RESOURCE_WITH_STATUS_1_34: Kind = Kind {
    status: Status::Reset(|| Value::Null),
    subresources: &[CUSTOM_STATUS],
    ..CUSTOM_RESOURCE
};

const CUSTOM_STATUS: Subresource = Subresource {
    keeps: &[],
    on_update: Some(|new, old, _| {
        let mut kept = meta::unmanaged(old);
        let is_null = new.get("status").is_some_and(Value::is_null);
        for path in ["status", "metadata.managedFields"] {
            let sent = json::at_mut(new, path).map(Value::take);
            json::put(&mut kept, path, sent.unwrap_or_default());
        }
        // Validation decides whether the schema allows it.
        if is_null {
            kept["status"] = Value::Null;
        }
        *new = kept;
    }),
    ..Subresource::STATUS
};

pub(super) const CUSTOM_RESOURCE_DEFINITION: Kind = Kind {
    variant: Some(|features| {
        (features.version() >= KubernetesVersion::V1_36).then_some(&CUSTOM_RESOURCE_DEFINITION_1_36)
    }),
    ..CUSTOM_RESOURCE_DEFINITION_1_34
};

/// Field managers own the metadata that they change through `/status`.
const CUSTOM_RESOURCE_DEFINITION_1_36: Kind = Kind {
    subresources: &[Subresource::STATUS],
    ..CUSTOM_RESOURCE_DEFINITION_1_34
};

const CUSTOM_RESOURCE_DEFINITION_1_34: Kind = Kind {
    generation: Generation::SPEC,
    gates: &[Gate::new(
        Feature::CRDObservedGenerationTracking,
        &["status.observedGeneration", "status.conditions.*.observedGeneration"],
    )],
    on_create: Some(|crd, _| {
        let status = conditions::initial_status(&crd["spec"]);
        json::set(crd, "status", status);
        Vec::new()
    }),
    on_update: Some(|crd, _, _| conditions::keep_storage_version(crd)),
    // Metadata can change here (the finalizer controller relies on it), but no manager owns the change.
    subresources: &[Subresource {
        reset_fields: &["spec", "metadata"],
        ..Subresource::STATUS
    }],
    unconditional_update: false,
    deletion: Deletion {
        // The cleanup finalizer keeps a CRD until its custom resources are deleted.
        begin: Some(|crd, now| {
            if let Some(marked) = conditions::mark_deleted(crd, now) {
                *crd = marked;
            }
        }),
        ..Deletion::DEFAULT
    },
    ..Kind::WITH_STATUS
};

pub(super) const API_SERVICE: Kind = Kind {
    on_create: Some(|service, request| {
        if service["spec"]["service"].is_null() {
            let available = json!({
                "type": "Available",
                "status": "True",
                "reason": "Local",
                "message": "Local APIServices are always available",
            });
            json::set_condition(service, available, request.now);
        }
        Vec::new()
    }),
    subresources: &[Subresource::STATUS_ONLY],
    unconditional_update: false,
    ..Kind::WITH_STATUS
};

/// Mutating and validating webhook configurations.
pub(super) const WEBHOOK_CONFIGURATION: Kind = Kind {
    generation: Generation::Tracks(&["webhooks"]),
    unconditional_update: false,
    ..Kind::DEFAULT
};

pub(super) const ADMISSION_POLICY_BINDING: Kind = Kind {
    generation: Generation::SPEC,
    unconditional_update: false,
    ..Kind::DEFAULT
};

/// Unlike a validating policy, it has no status.
pub(super) const MUTATING_ADMISSION_POLICY: Kind = ADMISSION_POLICY_BINDING;

pub(super) const ADMISSION_POLICY: Kind = Kind {
    status: Status::EMPTY,
    subresources: &[Subresource::STATUS_ONLY],
    ..ADMISSION_POLICY_BINDING
};

#[cfg(test)]
mod tests {
    use engenho_features::{Features, KubernetesVersion};

    use super::CUSTOM_RESOURCE_WITH_STATUS;

    #[test]
    fn custom_status_owns_no_metadata_from_1_36() {
        let declared = &CUSTOM_RESOURCE_WITH_STATUS;
        let reset = |version| {
            let variant = declared
                .variant
                .and_then(|variant| variant(Features::for_version(version)));
            variant.unwrap_or(declared).subresources[0].reset_fields
        };
        assert_eq!(reset(KubernetesVersion::V1_34), ["spec"]);
        assert_eq!(reset(KubernetesVersion::V1_36), ["spec", "metadata"]);
    }
}
