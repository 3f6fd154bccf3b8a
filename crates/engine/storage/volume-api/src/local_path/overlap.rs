//! The check that a new volume's directory neither exposes other data nor is deleted with it.

use std::path::Path;

use k8s_openapi::api::core::v1::PersistentVolume;

use super::PROVISIONER;

const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const ADOPTED: &str = "engenho.io/local-path-adopted";

/// A directory that contains another volume's, is that directory, or lies in it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{directory} overlaps the directory of PersistentVolume {volume}")]
pub struct Overlap {
    /// The new directory.
    pub directory: String,
    /// Name of the other PersistentVolume.
    pub volume: String,
}

fn path_of(volume: &PersistentVolume) -> Option<&Path> {
    let spec = volume.spec.as_ref()?;
    let local = spec.local.as_ref().map(|local| &local.path);
    local.or(spec.host_path.as_ref().map(|host| &host.path)).map(Path::new)
}

/// Checks a new `directory` below `root` against all `volumes`. `may_share` accepts a volume with the very same one.
///
/// # Errors
/// The first volume that overlaps.
pub fn check_overlap<'a>(
    directory: &Path,
    root: &Path,
    volumes: impl IntoIterator<Item = &'a PersistentVolume>,
    may_share: impl Fn(&PersistentVolume) -> bool,
) -> Result<(), Overlap> {
    for other in volumes {
        let Some(theirs) = path_of(other) else { continue };
        let annotation = |key: &str| other.metadata.annotations.as_ref()?.get(key).map(String::as_str);
        let is_provisioned = annotation(PROVISIONED_BY) == Some(PROVISIONER)
            || (annotation(ADOPTED).is_some() && !root.starts_with(theirs));
        let overlaps = if theirs == directory {
            !may_share(other)
        } else {
            theirs.starts_with(directory) || (is_provisioned && directory.starts_with(theirs))
        };
        if overlaps {
            return Err(Overlap {
                directory: directory.display().to_string(),
                volume: other.metadata.name.clone().unwrap_or_default(),
            });
        }
    }
    Ok(())
}
