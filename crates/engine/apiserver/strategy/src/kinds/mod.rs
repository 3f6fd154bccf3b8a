//! The strategies of all kinds. [`engenho_catalog::declarations`] assigns them to the built-in resources.

mod apps;
mod autoscaling;
mod batch;
mod certificates;
mod cluster;
mod core;
mod extensions;
mod networking;
pub(crate) mod pod;
mod resource;
mod storage;

use engenho_catalog::declarations::{self, Declared};
use engenho_catalog::{Resource, declared};

use crate::kind::Kind;

/// The `strategy` field of each kind's declaration.
const STRATEGIES: Declared<&Kind> = declared!(strategy);

const _: () = {
    if let Some(kind) = declarations::first_undeclared() {
        panic!("{}", kind); // Declare this kind in crates/engine/catalog/src/declarations/.
    }
};

/// Returns the description of a resource's kind.
pub(crate) fn of(resource: &Resource) -> &'static Kind {
    if resource.is_custom() {
        return match resource.subresource("status") {
            Some(_) => &extensions::CUSTOM_RESOURCE_WITH_STATUS,
            None => &extensions::CUSTOM_RESOURCE,
        };
    }
    let declared = declarations::find(STRATEGIES, &resource.group, &resource.version, &resource.plural);
    // Only a resource that was built outside the catalog has no declaration.
    declared.copied().unwrap_or(&Kind::DEFAULT)
}
