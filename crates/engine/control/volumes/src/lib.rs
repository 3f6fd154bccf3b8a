//! Volume controllers.
//!
//! | module | controller |
//! |---|---|
//! | `binder` | PV binder: binds PVCs to PVs and reclaims released PVs |
//! | `local` | local-path provisioner: volumes that are directories on a node |
//! | `attach` | attach/detach controller |
//! | `ephemeral` | creates the PVCs of generic ephemeral volumes |
//! | `expand` | hands volume expansion to external resizers |
//! | `unused` | reports since when a PVC is unused |

mod attach;
mod binder;
mod ephemeral;
pub mod events;
mod expand;
mod index;
mod local;
mod migrated;
mod step;
pub mod storage;
mod unused;
pub mod users;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

use engenho_controller_runtime::Manager;

/// Adds the controllers of this crate.
pub fn add(manager: &mut Manager) {
    add_binding(manager);
    add_local_path(manager);
}

/// Adds the provisioner of the StorageClass `local-path`, and creates that class in a new cluster.
pub fn add_local_path(manager: &mut Manager) {
    let context = manager.context().clone();
    let users = users::ClaimUsers::follow(&context.cache);
    manager.add_reconciler(local::LocalPath::new(&context, &users));
    manager.add_reconciler(local::DefaultClass::new(&context));
}

/// Adds the controllers that every kind of storage needs.
pub fn add_binding(manager: &mut Manager) {
    let context = manager.context().clone();
    // Create the index first. Event handlers run in order, so the controllers' handlers see it up to date.
    let users = users::ClaimUsers::follow(&context.cache);
    manager.add_reconciler(binder::Binder::new(&context, &users));
    manager.add_reconciler(ephemeral::Ephemeral::new(&context));
    manager.add_reconciler(expand::Expand::new(&context));
    manager.add_reconciler(attach::AttachDetach::new(&context, &users));
}

/// Adds the controller of the `Unused` condition of PVCs.
pub fn add_unused_claims(manager: &mut Manager) {
    let context = manager.context().clone();
    manager.add_reconciler(unused::UnusedClaims::new(&context));
}
