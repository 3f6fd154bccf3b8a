//! The container images of a stopped member that no registry supplied, for `reset` and `uninstall`.

use std::path::Path;

use engenho_cli::output::{CommandError, clean};
use engenho_content::irreplaceable_images;
use foundation::disposal::{self, Consent, Copies, Custody, Verdict};
use foundation::paths::Paths;

use super::data_dir::is_data_dir;

/// Number of images that a message names.
const NAMED_MAX: usize = 10;

/// Names the images that keep the image store from being removed. Returns `None` if it may be removed.
pub fn kept(data_dir: &Path, force: bool) -> Result<Option<String>, CommandError> {
    let consent = if force { Consent::Named } else { Consent::Implied };
    if !is_data_dir(data_dir) || disposal::decide(Copies::Last, Custody::Impossible, consent) == Verdict::Destroy {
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
