//! Controllers of claims and volumes.
//!
//! `binder/` brings claims and volumes together and reclaims what is left, `local/` makes volumes that are directories on
//! a node, `attach/` has volumes attached where their Pods are, `ephemeral/` gives Pods claims of their own, and
//! `expand/` says who makes a volume larger.

mod attach;
mod binder;
mod ephemeral;
mod expand;
mod index;
mod local;
mod migrated;
mod step;
mod storage;
mod told;
mod users;

use engenho_controller_runtime::Starter;

/// Adds the controllers of this crate.
pub fn add(starter: &mut Starter) {
    add_binding(starter);
    add_local_path(starter);
}

/// Adds the provisioner of the StorageClass `local-path`, and creates that class in a new cluster.
pub fn add_local_path(starter: &mut Starter) {
    let frame = starter.frame().clone();
    starter.keyed(local::LocalPath::new(&frame));
    starter.keyed(local::FirstClass::new(&frame));
}

/// Adds the controllers that every kind of storage needs.
pub fn add_binding(starter: &mut Starter) {
    let frame = starter.frame().clone();
    // Before the controllers: who is told of a change after the index finds the index up to date.
    let users = users::ClaimUsers::follow(&frame.cache);
    starter.keyed(binder::Binder::new(&frame, &users));
    starter.keyed(ephemeral::Ephemeral::new(&frame));
    starter.keyed(expand::Expand::new(&frame));
    starter.keyed(attach::AttachDetach::new(&frame, &users));
}
