//! A summary of each kind's strategy. Superseded by [`engenho_strategy::Strategy`].

#![allow(deprecated)]

use engenho_catalog::Resource;
use engenho_strategy::{GcPolicy, Request, Strategy};
use serde_json::json;

/// How `metadata.generation` moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Generation {
    /// The kind has none: what a client sends is kept.
    None,
    /// 1 at creation, one more whenever anything but metadata and status changes.
    Spec,
    /// As `Spec`, and also when labels or annotations change.
    SpecAndMetadata,
}

/// The generic behaviour of one kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kind {
    /// How its generation moves.
    pub generation: Generation,
    /// Whether an update without a resourceVersion overwrites whatever is there.
    pub unconditional_update: bool,
    /// Whether an update of an object that isn't there creates it.
    pub create_on_update: bool,
    /// Whether deletion takes `gracePeriodSeconds` (Pods).
    pub graceful: bool,
    /// What deletion does with dependents when nothing is said: orphan them.
    pub orphans_by_default: bool,
}

/// The behaviour of a resource's kind.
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

/// Whether the resource came from a custom resource definition: it is not one of the built-in catalog.
pub fn is_custom(resource: &Resource) -> bool {
    resource.is_custom()
}

/// Derives the rule from what the strategy does to a new object and to a change of its labels.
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
