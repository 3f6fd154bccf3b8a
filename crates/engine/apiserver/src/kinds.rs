//! A summary of each kind's strategy. Superseded by [`engenho_strategy::Strategy`].

#![allow(deprecated)]

use engenho_catalog::Resource;
use engenho_strategy::{GcPolicy, Request, Strategy};
use serde_json::json;

/// Rule for incrementing `metadata.generation`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Generation {
    /// The server does not manage the generation and keeps the client's value.
    None,
    /// Starts at 1 and is incremented when anything but metadata and status changes.
    Spec,
    /// Like `Spec`, and also incremented when labels or annotations change.
    SpecAndMetadata,
}

/// The generic behaviour of one kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kind {
    /// Rule for incrementing the generation.
    pub generation: Generation,
    /// True if an update without a resourceVersion overwrites the stored object.
    pub unconditional_update: bool,
    /// True if an update of a missing object creates it.
    pub create_on_update: bool,
    /// True if deletion honours `gracePeriodSeconds` (Pods).
    pub graceful: bool,
    /// True if a deletion without a propagation policy orphans the dependents.
    pub orphans_by_default: bool,
}

/// Returns the generic behaviour of a resource's kind.
pub fn kind_of(resource: &Resource) -> Kind {
    let strategy = Strategy::of(resource, "");
    Kind {
        generation: generation(strategy),
        unconditional_update: strategy.allow_unconditional_update(),
        create_on_update: strategy.allow_create_on_update(),
        graceful: strategy.is_graceful(),
        orphans_by_default: matches!(strategy.default_gc_policy(), GcPolicy::OrphanDependents),
    }
}

/// Returns whether the resource is defined by a CRD instead of the built-in catalog.
pub fn is_custom(resource: &Resource) -> bool {
    resource.is_custom()
}

/// Derives the rule by running the strategy on a new object and on a label change.
fn generation(strategy: Strategy<'_>) -> Generation {
    let mut old = json!({"metadata": {}});
    strategy.prepare_for_create(&mut old, &Request::default());
    if old["metadata"]["generation"].is_null() {
        return Generation::None;
    }
    let mut new = old.clone();
    new["metadata"]["labels"] = json!({"changed": "true"});
    strategy.prepare_for_update(&mut new, &old, &Request::default());
    if new["metadata"]["generation"] == old["metadata"]["generation"] {
        Generation::Spec
    } else {
        Generation::SpecAndMetadata
    }
}
