//! Hooks of kinds with system objects that may not be deleted.

use super::Hooks;
use crate::context::Context;
use crate::protocol::status::Status;

/// Namespaces that cannot be deleted.
const IMMORTAL_NAMESPACES: [&str; 3] = ["default", "kube-system", "kube-public"];

/// Hooks of Namespaces.
pub(super) struct Namespaces;

impl Hooks for Namespaces {
    fn check_delete(&self, context: &Context, name: &str) -> Result<(), Status> {
        if IMMORTAL_NAMESPACES.contains(&name) && context.admits_with(engenho_admission::Plugin::NamespaceLifecycle) {
            return Err(Status::forbidden(
                context.gr(),
                name,
                "this namespace may not be deleted",
            ));
        }
        Ok(())
    }
}

/// Hooks of PriorityClasses.
pub(super) struct PriorityClasses;

impl Hooks for PriorityClasses {
    fn check_delete(&self, context: &Context, name: &str) -> Result<(), Status> {
        if name.starts_with("system-") {
            let message = "this is a system priority class and cannot be deleted";
            return Err(Status::forbidden(context.gr(), name, message));
        }
        Ok(())
    }
}
