//! Location of a new local-path volume, from its StorageClass and the ConfigMap `local-path-config`.
//!
//! The classes of Rancher's and MicroK8s's provisioners are served as they are, because their fields are immutable.

mod config;
mod overlap;
mod pattern;

use std::path::Path;

use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::api::storage::v1::StorageClass;

use self::config::Layout;
pub use self::config::{CONFIG_MAP, CONFIG_NAMESPACES, Config};
pub use self::overlap::{Overlap, check_overlap};
pub use self::pattern::{check_pattern, expand_pattern};

/// The name of the built-in provisioner.
pub const PROVISIONER: &str = "engenho.io/local-path";
/// The provisioner in StorageClasses from k3s.
pub const RANCHER: &str = "rancher.io/local-path";
/// The provisioner in StorageClasses from MicroK8s.
pub const MICROK8S: &str = "microk8s.io/hostpath";
/// Default parent directory of volumes on a node.
pub const DEFAULT_ROOT: &str = "/var/lib/engenho/volumes";
/// PV annotation of a volume on a file system that all nodes mount.
pub const SHARED: &str = "engenho.io/local-path-shared";
/// PV annotation with the Node that backs a shared volume up, and keeps its data after the deletion of its claim.
pub const SHARED_NODE: &str = "engenho.io/local-path-shared-node";
/// StorageClass parameter with the template of a volume's path below its root.
pub const PATTERN: &str = "pathPattern";
/// StorageClass parameter or annotation that lets claims choose, and share, their directories.
pub const UNSAFE_PATTERN: &str = "allowUnsafePathPattern";

const NODE_PATH: &str = "nodePath";
const PV_DIR: &str = "pvDir";
/// Directories that the uninstaller of another distribution deletes.
const DOOMED: [&str; 4] = [
    "/var/lib/rancher/k3s",
    "/var/lib/rancher/rke2",
    "/var/snap/microk8s",
    "/var/lib/k0s",
];

/// The parent directory of a new volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Root {
    /// The absolute, normalized path.
    pub path: String,
    /// True if every node mounts it.
    pub is_shared: bool,
    /// True if an administrator of the cluster has chosen it, so that a volume may be an existing directory there.
    pub is_trusted: bool,
    /// The configured directory, if the default replaces it because an uninstaller would delete it.
    pub replaced: Option<String>,
}

/// The reason that a class has no directory for a volume.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct RootError {
    /// The cause and the remedy.
    pub message: String,
    /// True if another node may have a directory.
    pub is_node_specific: bool,
}

impl From<String> for RootError {
    fn from(message: String) -> Self {
        Self {
            message,
            is_node_specific: false,
        }
    }
}

/// Returns whether the built-in provisioner can serve the classes of a provisioner.
pub fn is_provisioner(name: &str) -> bool {
    matches!(name, PROVISIONER | RANCHER | MICROK8S)
}

/// Returns whether a StorageClass parameter has an effect with a provisioner.
pub fn is_known_parameter(provisioner: &str, key: &str) -> bool {
    match provisioner {
        MICROK8S => key == PV_DIR,
        _ => matches!(key, NODE_PATH | PATTERN | UNSAFE_PATTERN),
    }
}

/// Returns whether a volume is on a file system that all nodes mount.
pub fn is_shared(volume: &PersistentVolume) -> bool {
    let annotations = volume.metadata.annotations.as_ref();
    annotations.is_some_and(|all| all.contains_key(SHARED))
}

/// Returns the Node in charge of a shared volume. There is none until a pod has used the volume.
pub fn shared_node(volume: &PersistentVolume) -> Option<&str> {
    let node = volume.metadata.annotations.as_ref()?.get(SHARED_NODE)?;
    is_shared(volume).then_some(node.as_str())
}

/// Returns whether a directory lies in one that another distribution's uninstaller deletes.
pub fn is_doomed(path: &str) -> bool {
    DOOMED.iter().any(|doomed| Path::new(path).starts_with(doomed))
}

/// Returns an absolute path without empty parts and `.`, or `None` for the root, a relative path or one with `..`.
fn normalize(path: &str) -> Option<String> {
    let parts = path.strip_prefix('/')?.split('/');
    let parts = Vec::from_iter(parts.filter(|part| !matches!(*part, "" | ".")));
    (!parts.is_empty() && !parts.contains(&"..")).then(|| format!("/{}", parts.join("/")))
}

impl Root {
    fn at(path: &str) -> Self {
        Self {
            path: path.to_owned(),
            is_shared: false,
            is_trusted: true,
            replaced: None,
        }
    }

    fn unless_doomed(path: &str) -> Self {
        match is_doomed(path) {
            true => Self {
                replaced: Some(path.to_owned()),
                ..Self::at(DEFAULT_ROOT)
            },
            false => Self::at(path),
        }
    }

    /// Returns the root of a class's new volume on a node. Of several directories, `seed` always picks the same one.
    ///
    /// # Errors
    /// The class or the configuration is invalid, or gives this node no directory.
    pub fn choose(class: &StorageClass, config: Option<&Config>, node: &str, seed: &str) -> Result<Self, RootError> {
        let (provisioner, mut requested) = (class.provisioner.as_str(), None);
        for (key, value) in class.parameters.iter().flatten() {
            if !is_known_parameter(provisioner, key) {
                // The other provisioners ignore unknown parameters.
                if provisioner == PROVISIONER {
                    return Err(format!("unknown parameter {key:?} of the StorageClass").into());
                }
            } else if key == NODE_PATH || key == PV_DIR {
                let invalid =
                    || format!("parameter {key} of the StorageClass must be an absolute, normalized directory path");
                requested = Some(normalize(value).ok_or_else(invalid)?);
            }
        }
        let requested = requested.as_deref();
        let config = match config {
            _ if provisioner == MICROK8S => return Ok(Self::unless_doomed(requested.unwrap_or(DEFAULT_ROOT))),
            Some(config) if provisioner == RANCHER || requested.is_none() => config,
            _ => return Ok(Self::at(requested.unwrap_or(DEFAULT_ROOT))),
        };
        let name = class.metadata.name.as_deref().unwrap_or_default();
        let no_path = |what: &str| RootError {
            message: format!("{config} gives node {node:?} {what}: add it, or run the pod on another node"),
            is_node_specific: true,
        };
        let (path, is_shared) = match (config.layout(name)?, requested) {
            (Some(Layout::Shared(path)), _) => (path, true),
            (Some(layout), Some(path)) if layout.lists(path) && !layout.on(node).iter().any(|own| own == path) => {
                return Err(no_path(&format!("no path {path}")));
            }
            (_, Some(path)) => return Ok(Self::at(path)),
            (None, None) if provisioner == PROVISIONER => return Ok(Self::at(DEFAULT_ROOT)),
            (None, None) => return Err(format!("{config} has no paths for this class: add them").into()),
            (Some(layout), None) => {
                let paths = layout.on(node);
                let index = seed.bytes().map(usize::from).sum::<usize>().checked_rem(paths.len());
                (&paths[index.ok_or_else(|| no_path("no path"))?], false)
            }
        };
        // Another directory would not be shared.
        let root = if is_shared {
            Self::at(path)
        } else {
            Self::unless_doomed(path)
        };
        Ok(Self {
            is_shared,
            is_trusted: config.is_trusted() || root.replaced.is_some(),
            ..root
        })
    }
}
