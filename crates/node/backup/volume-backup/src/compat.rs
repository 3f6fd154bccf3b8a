//! Deprecated items of earlier releases.
#![allow(deprecated)]

use std::sync::Arc;

use engenho_host::warnings::Warnings;
use engenho_mounts::local_path::Inventory;

use crate::BackupSetup;

/// The parts of a running member that backups use. [`BackupSetup`] describes the fields.
#[deprecated(since = "0.3.0", note = "use `BackupSetup`")]
#[allow(missing_docs)]
pub struct NodeAccess {
    pub cluster: String,
    pub name: String,
    pub client: kube::Client,
    pub reader: kube::Client,
    pub inventory: Inventory,
    pub warnings: Arc<Warnings>,
}

impl From<NodeAccess> for BackupSetup {
    fn from(old: NodeAccess) -> Self {
        Self {
            warnings: old.warnings,
            ..Self::new(old.client, old.reader, old.cluster, old.name, old.inventory)
        }
    }
}
