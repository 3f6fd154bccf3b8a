//! The container images of a stopped member that no registry supplied, for `reset` and `uninstall`.

use std::path::Path;

use engenho_engine::content::irreplaceable_images;
use engenho_host::paths::Paths;

use super::data_dir::is_data_dir;
use crate::output::{CommandError, clean};

/// Number of images that a message names.
const NAMED_MAX: usize = 10;

/// Names the images that may exist nowhere else. Returns `None` if there is none.
pub(super) fn describe(data_dir: &Path) -> Result<Option<String>, CommandError> {
    if !is_data_dir(data_dir) {
        return Ok(None);
    }
    let names = irreplaceable_images(&Paths::new(data_dir).images).map_err(|error| {
        CommandError::failed(
            format!("failed to check for imported images: {error}"),
            "fix the cause, or pass --force to remove all images",
        )
    })?;
    let (named, rest) = names.split_at(names.len().min(NAMED_MAX));
    let more = match rest.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Ok((!names.is_empty()).then(|| format!("{}{more}", clean(&named.join(", ")))))
}

/// Warns of the images that the deletion of a data directory may take from the cluster.
pub(super) fn warn_of_deletion(data_dir: &Path) -> Result<(), CommandError> {
    if let Some(names) = describe(data_dir)? {
        super::snapshot::note(&format!(
            "warning: --data deletes images that came from no registry, and may exist nowhere else: {names}"
        ));
    }
    Ok(())
}
