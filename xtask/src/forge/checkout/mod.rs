//! Generation of a version's tables from a checkout of kubernetes/kubernetes, without building its server.
//!
//! The checkout has the discovery and OpenAPI documents, the default roles, and the Go and protobuf types. Printer
//! columns and the other bootstrap objects exist only as Go code. They are the previous version's, with the changes in
//! `xtask/forge/VERSION.txt`.

mod documents;
mod enums;
mod inherited;

use std::fs;
use std::path::Path;

use anyhow::Context;
use engenho_features::KubernetesVersion;

use super::source::Source;
use super::{Output, go_types, kinds, protobuf, read_table, schemas};

/// The directory of the Go modules, which is laid out by import path.
const MODULES: &str = "staging/src";

/// Generates the tables. The oldest version has no predecessor, and gets only those that a server cannot tell.
pub(super) fn run(root: &Path, output: &mut Output) -> anyhow::Result<()> {
    let kubernetes = output.kubernetes;
    if let Some(&previous) = KubernetesVersion::KNOWN.iter().rfind(|known| **known < kubernetes) {
        let folder = tempfile::tempdir()?;
        documents::write(root, kubernetes, folder.path())?;
        let served = Source::new(folder.path(), kubernetes);
        let kinds = kinds::table(&served)?;
        output.put("kinds.txt", &kinds)?;
        output.put("schemas.txt", &schemas::table(&served)?)?;

        let path = crate::workspace().join(format!("xtask/forge/{kubernetes}.txt"));
        let changes = fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))?;
        let columns = inherited::columns(&kinds, &read_table(previous, "columns.txt")?, &changes)?;
        output.put("columns.txt", &columns)?;
        let roles = inherited::roles(&Source::new(root, kubernetes))?;
        let boot = inherited::boot(&read_table(previous, "boot.txt")?, &changes, roles)?;
        output.put("boot.txt", &boot)?;
    }
    let modules = root.join(MODULES);
    let zeros = go_types::table(&Source::new(&modules.join("k8s.io"), kubernetes))?;
    output.put("zeros.txt", &zeros)?;
    output.put(protobuf::TABLE, &protobuf::table(&modules, kubernetes)?)
}
