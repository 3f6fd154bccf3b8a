//! Resolution of a mount's host path.

use std::fs;
use std::path::{Path, PathBuf};

use engenho_cri::{RuntimeError, v1};

use crate::layout::SandboxDirs;
use crate::mounts;

/// Returns the source of a mount, without symlinks. A missing path is created as a directory, as other runtimes do.
///
/// Links are followed here, as in containerd. In the new container, `/proc/self` would be the container's own process.
pub(super) fn resolve(mount: &v1::Mount, sandbox: &SandboxDirs) -> Result<String, RuntimeError> {
    let path = &mount.host_path;
    let refuse = |why: String| RuntimeError::Invalid(format!("invalid mount at {}: {why}", mount.container_path));
    if !Path::new(path).is_absolute() {
        return Err(refuse(format!("host path {path:?} is not absolute")));
    }
    let inaccessible = |error| refuse(format!("failed to access host path {path}: {error}"));
    if !fs::exists(path).map_err(inaccessible)? {
        fs::create_dir_all(path).map_err(|error| refuse(format!("failed to create host path {path}: {error}")))?;
    }
    let resolved = fs::canonicalize(path).map_err(inaccessible)?;
    if mount.propagation() == v1::MountPropagation::PropagationBidirectional {
        let shared = mounts::is_shared(&resolved).map_err(|error| refuse(format!("{path}: {error}")))?;
        if !shared {
            let remedy = "run `mount --make-rshared` on its mount point";
            return Err(refuse(format!(
                "Bidirectional propagation requires {path} to be on a shared mount: {remedy}"
            )));
        }
    }
    let source = in_shim(&resolved, sandbox).unwrap_or(resolved).into_os_string();
    source
        .into_string()
        .map_err(|_| refuse(format!("host path {path} leads to a name that is not UTF-8")))
}

/// Returns the shim's counterpart of a file in this process's `/proc` directory. A mount of our own would become
/// unreadable when the member restarts.
fn in_shim(path: &Path, sandbox: &SandboxDirs) -> Option<PathBuf> {
    let in_proc = path
        .starts_with("/proc")
        .then_some(["/proc/thread-self", "/proc/self"])?;
    let mut own = in_proc.into_iter().filter_map(|link| fs::canonicalize(link).ok());
    let file = own.find_map(|dir| path.strip_prefix(dir).ok())?;
    let shim = fs::read_link(sandbox.run.join(crate::protocol::PROC_LINK)).ok()?;
    Some(shim.join(file))
}
