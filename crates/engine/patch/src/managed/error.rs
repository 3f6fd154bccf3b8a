//! Server-side apply errors and conflicts.

use super::entries::{EntryError, ManagerId};
use super::set::Path;
use super::typed::TypedErrors;
use std::collections::BTreeMap;

/// Another manager owns a field that the apply would change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    pub manager: ManagerId,
    pub path: Path,
}

impl Conflict {
    /// Returns the message of the Status cause: `conflict with "alice" using v1`.
    #[must_use]
    pub fn cause(&self) -> String {
        format!("conflict with {}", self.manager)
    }
}

/// Error of a server-side apply. [`ApplyError::http_status`] returns the status code that Kubernetes responds with, and
/// `Display` its message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The apply would change fields that other managers own. `force` takes ownership of them.
    #[error("{}", conflict_message(.0))]
    Conflicts(Vec<Conflict>),
    /// The applied configuration's kind or version differs from the request's.
    #[error("invalid object type: {found}")]
    WrongKind { found: String },
    /// The configuration has `metadata.managedFields`.
    #[error("metadata.managedFields must be nil")]
    ManagedFieldsGiven,
    /// The applied configuration does not match the schema.
    #[error("failed to create typed patch object ({object}): {errors}")]
    Config { object: String, errors: TypedErrors },
    /// The stored object's managedFields are malformed.
    #[error("failed to decode managed fields: {0}")]
    ManagedFields(#[from] EntryError),
    /// Configuration and stored object can't be merged.
    #[error("failed to merge config: {0}")]
    Merge(TypedErrors),
    /// The stored object and the new one can't be compared.
    #[error("failed to compare objects: {0}")]
    Compare(TypedErrors),
}

impl ApplyError {
    /// Returns the HTTP status code that Kubernetes responds with.
    #[must_use]
    pub fn http_status(&self) -> u16 {
        match self {
            Self::Conflicts(_) => 409,
            Self::WrongKind { .. } | Self::ManagedFieldsGiven => 400,
            Self::Config { .. } | Self::ManagedFields(_) | Self::Merge(_) | Self::Compare(_) => 500,
        }
    }
}

fn conflict_message(conflicts: &[Conflict]) -> String {
    if let [only] = conflicts {
        return format!("Apply failed with 1 conflict: {}: {}", only.cause(), only.path);
    }
    let mut by_manager: BTreeMap<String, (&ManagerId, Vec<&Path>)> = BTreeMap::new();
    for conflict in conflicts {
        let entry = by_manager.entry(conflict.manager.sort_key());
        entry.or_insert((&conflict.manager, Vec::new())).1.push(&conflict.path);
    }
    let mut lines = Vec::new();
    for (manager, paths) in by_manager.into_values() {
        lines.push(format!("conflicts with {manager}:"));
        lines.extend(paths.into_iter().map(|path| format!("- {path}")));
    }
    format!("Apply failed with {} conflicts: {}", conflicts.len(), lines.join("\n"))
}
