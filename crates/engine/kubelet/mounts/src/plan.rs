//! Volume planning: resolves each volume of a pod, with its PVC and PV, to a type and mount parameters.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::Amounts;
use foundation::ordered::Order;
use k8s_openapi::api::core::v1::{
    EmptyDirVolumeSource, NFSVolumeSource, PersistentVolume, PersistentVolumeSpec, Pod, SecretReference, Volume,
};

use crate::claims::BoundClaim;
use crate::error::VolumeFailure;
use crate::files::FilesVolume;
use crate::iscsi::IscsiVolume;
use crate::kinds::empty_dir::Medium;
use crate::kinds::nfs::Export;
use crate::layout::is_component;
use crate::local_path::ADOPTED;
use crate::local_path::set_up::LocalPath;
use crate::pods::{self, UsedVolumes};
use crate::tree::Ownership;

/// PV annotation that names the provisioner.
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// Provisioner of local-path volumes, whose directories this node creates and deletes.
const LOCAL_PATH: &str = "engenho.io/local-path";
/// PV annotation with a supplementary GID that processes need to access the volume.
const GROUP: &str = "pv.beta.kubernetes.io/gid";
const MEMORY: &str = "memory";
const STORAGE: &str = "storage";
const HUGE_PAGES: &str = "hugepages-";

/// A resolved volume of a pod.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct VolumePlan {
    /// Volume name in the pod spec.
    pub name: String,
    /// Directory name: the PV's name if there is one, and otherwise the volume name.
    pub spec_name: String,
    /// True if containers must mount the volume read-only.
    pub is_read_only: bool,
    /// Name of the PVC.
    pub claim: Option<String>,
    /// Supplementary GID from the PV's annotation.
    pub group: Option<i64>,
    pub kind: Kind,
}

/// Volume type and its parameters.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Kind {
    EmptyDir(Medium),
    HostPath {
        path: PathBuf,
        r#type: String,
    },
    /// A local-path directory. This node creates it, and deletes it with the PV if the reclaim policy is `Delete`.
    LocalPath(LocalPath),
    Local {
        path: PathBuf,
        fs_type: String,
        options: Vec<String>,
    },
    LocalDevice(PathBuf),
    Nfs(Export),
    Iscsi(Box<IscsiVolume>),
    Files(FilesVolume),
    Csi(Box<CsiVolume>),
    Image,
}

/// A CSI volume.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct CsiVolume {
    pub driver: String,
    /// The driver's volume ID (`volumeHandle`).
    pub handle: String,
    /// True for an inline ephemeral volume, which has the pod's lifetime.
    pub is_ephemeral: bool,
    pub is_read_only: bool,
    pub is_device: bool,
    pub fs_type: String,
    pub access_modes: Vec<String>,
    pub mount_options: Vec<String>,
    pub attributes: BTreeMap<String, String>,
    pub stage_secret: Option<(String, String)>,
    pub publish_secret: Option<(String, String)>,
    pub expand_secret: Option<(String, String)>,
    /// New capacity in bytes, if the filesystem needs expanding.
    pub grow_to: Option<i64>,
}

/// Owner of a pod's volume files, from `runAsUser` and `fsGroup`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Owners {
    /// The UID that all containers run as, if they agree.
    pub user: Option<u32>,
    /// `fsGroup`.
    pub group: Option<u32>,
    pub only_on_mismatch: bool,
}

impl Owners {
    pub(crate) fn of(pod: &Pod) -> Self {
        let context = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
        let for_all = context.and_then(|context| context.run_as_user);
        let users = pods::containers(pod).map(|container| {
            let own = container.security_context.as_ref();
            own.and_then(|own| own.run_as_user).or(for_all)
        });
        let users: Vec<Option<i64>> = users.collect();
        let user = users
            .first()
            .copied()
            .flatten()
            .filter(|user| users.iter().all(|other| *other == Some(*user)));
        let policy = context.and_then(|context| context.fs_group_change_policy.as_deref());
        Self {
            user: user.and_then(|user| u32::try_from(user).ok()),
            group: context
                .and_then(|context| context.fs_group)
                .and_then(|group| u32::try_from(group).ok()),
            only_on_mismatch: policy == Some("OnRootMismatch"),
        }
    }

    /// Returns the ownership to apply, if the pod sets `fsGroup`.
    pub(crate) fn ownership(self, is_read_only: bool) -> Option<Ownership> {
        self.group.map(|group| Ownership {
            group,
            is_read_only,
            only_on_mismatch: self.only_on_mismatch,
        })
    }

    /// Like `ownership`, for pod-private volumes, which ignore `fsGroupChangePolicy`.
    pub(crate) fn ownership_always(self, is_read_only: bool) -> Option<Ownership> {
        let always = Self {
            only_on_mismatch: false,
            ..self
        };
        always.ownership(is_read_only)
    }
}

/// Resolves a volume of a pod. `claimed` is its PVC and PV, if it is a claim volume.
///
/// # Errors
/// The volume is invalid, or of an unsupported type.
pub(crate) fn plan(
    pod: &Pod,
    volume: &Volume,
    used: &UsedVolumes,
    claimed: Option<&BoundClaim>,
    allocatable: &Amounts,
) -> Result<VolumePlan, VolumeFailure> {
    let planned = match claimed {
        Some(claimed) => of_claim(pod, volume, used, claimed),
        None => of_pod(pod, volume, allocatable),
    };
    let planned = planned.map_err(|error| VolumeFailure::unprocessed(&volume.name, &error))?;
    if !is_component(&planned.spec_name) || !is_component(&planned.name) {
        let error = format!("volume name {:?} is not a valid directory name", planned.spec_name);
        return Err(VolumeFailure::unprocessed(&volume.name, &error));
    }
    Ok(planned)
}

fn of_pod(pod: &Pod, volume: &Volume, allocatable: &Amounts) -> Result<VolumePlan, String> {
    let mut is_read_only = false;
    let kind = if let Some(files) = FilesVolume::of(pod, volume)? {
        is_read_only = true;
        Kind::Files(files)
    } else if let Some(empty) = &volume.empty_dir {
        Kind::EmptyDir(medium(pod, empty, allocatable)?)
    } else if let Some(host) = &volume.host_path {
        Kind::HostPath {
            path: absolute(&host.path)?,
            r#type: host.type_.clone().unwrap_or_default(),
        }
    } else if let Some(nfs) = &volume.nfs {
        is_read_only = nfs.read_only == Some(true);
        Kind::Nfs(export(nfs, is_read_only, Vec::new()))
    } else if let Some(iscsi) = &volume.iscsi {
        is_read_only = iscsi.read_only == Some(true);
        let volume = IscsiVolume::inline(iscsi, pods::namespace(pod));
        Kind::Iscsi(Box::new(volume.map_err(|error| error.to_string())?))
    } else if let Some(csi) = &volume.csi {
        is_read_only = csi.read_only == Some(true);
        let secret = csi.node_publish_secret_ref.as_ref();
        Kind::Csi(Box::new(CsiVolume {
            driver: csi.driver.clone(),
            handle: crate::csi::names::ephemeral_handle(pods::uid(pod), &volume.name),
            is_ephemeral: true,
            is_read_only,
            fs_type: csi.fs_type.clone().unwrap_or_default(),
            attributes: csi.volume_attributes.clone().unwrap_or_default(),
            publish_secret: secret.map(|secret| (pods::namespace(pod).to_owned(), secret.name.clone())),
            ..CsiVolume::default()
        }))
    } else if volume.image.is_some() {
        is_read_only = true;
        Kind::Image
    } else {
        return Err(unknown_plugin(&volume.name));
    };
    Ok(VolumePlan {
        name: volume.name.clone(),
        spec_name: volume.name.clone(),
        is_read_only,
        claim: None,
        group: None,
        kind,
    })
}

fn unknown_plugin(volume: &str) -> String {
    format!(
        "no volume plugin matched: volume {volume:?} has a type that was removed from Kubernetes or needs a CSI \
         driver; use a PersistentVolume with a csi source"
    )
}

fn of_claim(pod: &Pod, volume: &Volume, used: &UsedVolumes, claimed: &BoundClaim) -> Result<VolumePlan, String> {
    let empty = PersistentVolumeSpec::default();
    let spec = claimed.volume.spec.as_ref().unwrap_or(&empty);
    let mode = spec.volume_mode.as_deref().unwrap_or("Filesystem");
    let is_device = mode == "Block";
    for (names, field, fits) in [
        (&used.mounted, "volumeMounts", !is_device),
        (&used.devices, "volumeDevices", is_device),
    ] {
        if names.contains(&volume.name) && !fits {
            let name = &volume.name;
            return Err(format!(
                "volume {name} has volumeMode {mode}, but is specified in {field}"
            ));
        }
    }
    let source = volume.persistent_volume_claim.as_ref();
    let is_asked_read_only = source.is_some_and(|source| source.read_only == Some(true));
    let name = claimed.volume.metadata.name.clone().unwrap_or_default();
    let (kind, is_read_only) =
        kind_of(pod, claimed, spec, is_device, is_asked_read_only).ok_or_else(|| unknown_plugin(&name))??;
    let annotations = claimed.volume.metadata.annotations.as_ref();
    let group = annotations.and_then(|annotations| annotations.get(GROUP));
    Ok(VolumePlan {
        name: volume.name.clone(),
        spec_name: name,
        is_read_only,
        claim: claimed.claim.metadata.name.clone(),
        group: group.and_then(|group| group.parse().ok()),
        kind,
    })
}

/// Returns a PV's type and whether it is read-only, or `None` if the type is unsupported.
fn kind_of(
    pod: &Pod,
    claimed: &BoundClaim,
    spec: &PersistentVolumeSpec,
    is_device: bool,
    is_read_only: bool,
) -> Option<Result<(Kind, bool), String>> {
    let options = spec.mount_options.clone().unwrap_or_default();
    let refused = |kind: &str| Some(Err(format!("{kind} volumes do not support volumeMode Block")));
    if let Some(csi) = &spec.csi {
        let is_read_only = is_read_only || csi.read_only == Some(true);
        let volume = CsiVolume {
            driver: csi.driver.clone(),
            handle: csi.volume_handle.clone(),
            is_ephemeral: false,
            is_read_only,
            is_device,
            fs_type: csi.fs_type.clone().unwrap_or_default(),
            access_modes: spec.access_modes.clone().unwrap_or_default(),
            mount_options: options,
            attributes: csi.volume_attributes.clone().unwrap_or_default(),
            stage_secret: csi.node_stage_secret_ref.as_ref().and_then(secret),
            publish_secret: csi.node_publish_secret_ref.as_ref().and_then(secret),
            expand_secret: csi.node_expand_secret_ref.as_ref().and_then(secret),
            grow_to: grown(claimed).filter(|_| !is_read_only),
        };
        return Some(Ok((Kind::Csi(Box::new(volume)), is_read_only)));
    }
    if let Some(local) = &spec.local {
        let kind = absolute(&local.path).map(|path| match is_device {
            true => Kind::LocalDevice(path),
            false if is_own_directory(&claimed.volume, &path) => {
                Kind::LocalPath(LocalPath::new(path, &claimed.volume, pod))
            }
            false => Kind::Local {
                path,
                fs_type: local.fs_type.clone().unwrap_or_default(),
                options,
            },
        });
        return Some(kind.map(|kind| (kind, is_read_only)));
    }
    if let Some(host) = &spec.host_path {
        if is_device {
            return refused("hostPath");
        }
        let kind = absolute(&host.path).map(|path| match is_own_directory(&claimed.volume, &path) {
            true => Kind::LocalPath(LocalPath::new(path, &claimed.volume, pod)),
            false => Kind::HostPath {
                path,
                r#type: host.type_.clone().unwrap_or_default(),
            },
        });
        return Some(kind.map(|kind| (kind, is_read_only)));
    }
    if let Some(iscsi) = &spec.iscsi {
        let volume = IscsiVolume::new(iscsi, pods::namespace(pod)).map_err(|error| error.to_string());
        let kind = volume.map(|volume| {
            Kind::Iscsi(Box::new(IscsiVolume {
                options,
                is_device,
                ..volume
            }))
        });
        return Some(kind.map(|kind| (kind, is_read_only || iscsi.read_only == Some(true))));
    }
    let nfs = spec.nfs.as_ref()?;
    if is_device {
        return refused("nfs");
    }
    let is_read_only = is_read_only || nfs.read_only == Some(true);
    Some(Ok((Kind::Nfs(export(nfs, is_read_only, options)), is_read_only)))
}

/// Returns whether a PV is a local-path volume. Its directory is either provisioned or adopted.
pub(crate) fn is_own_directory(volume: &PersistentVolume, path: &Path) -> bool {
    let annotations = volume.metadata.annotations.as_ref();
    let adopted = annotations.and_then(|annotations| annotations.get(ADOPTED));
    adopted.is_some_and(|adopted| Path::new(adopted) == path) || is_provisioned_directory(volume, path)
}

/// Returns whether a PV's directory may be reclaimed. Its path must end with the PV's name, so that a wrong
/// annotation cannot cause another directory to be deleted.
pub(crate) fn is_provisioned_directory(volume: &PersistentVolume, path: &Path) -> bool {
    let annotations = volume.metadata.annotations.as_ref();
    let provisioner = annotations.and_then(|annotations| annotations.get(PROVISIONED_BY));
    let name = volume.metadata.name.as_deref();
    provisioner.is_some_and(|provisioner| provisioner == LOCAL_PATH)
        && name.is_some_and(|name| path.file_name() == Some(name.as_ref()))
}

/// Returns the PV's capacity if it exceeds the capacity in the PVC's status.
fn grown(claimed: &BoundClaim) -> Option<i64> {
    let amount = |text: Option<&String>| text.and_then(|text| Quantity::parse(text).ok());
    let volume = claimed.volume.spec.as_ref()?.capacity.as_ref()?.get(STORAGE);
    let claim = claimed.claim.status.as_ref()?.capacity.as_ref()?.get(STORAGE);
    let (volume, claim) = (
        amount(volume.map(|amount| &amount.0))?,
        amount(claim.map(|amount| &amount.0))?,
    );
    (volume > claim).then(|| volume.value())
}

fn secret(reference: &SecretReference) -> Option<(String, String)> {
    Some((reference.namespace.clone()?, reference.name.clone()?))
}

fn export(nfs: &NFSVolumeSource, is_read_only: bool, options: Vec<String>) -> Export {
    Export {
        server: nfs.server.clone(),
        path: nfs.path.clone(),
        options,
        is_read_only,
    }
}

fn absolute(path: &str) -> Result<PathBuf, String> {
    let is_plain = path.starts_with('/') && path.split('/').all(|part| part != "..");
    if is_plain {
        return Ok(PathBuf::from(path));
    }
    Err(format!("path {path:?} must be absolute and must not contain '..'"))
}

fn medium(pod: &Pod, empty: &EmptyDirVolumeSource, allocatable: &Amounts) -> Result<Medium, String> {
    match empty.medium.as_deref().unwrap_or_default() {
        "" => Ok(Medium::Disk),
        "Memory" => Ok(Medium::Memory(memory_bytes(pod, Some(empty), allocatable))),
        "HugePages" => {
            let mut sizes = huge_page_sizes(pod);
            match (sizes.pop(), sizes.is_empty()) {
                (Some(size), true) => Ok(Medium::HugePages(size)),
                (None, _) => Err("medium HugePages can't be used if no container requests huge pages".into()),
                (_, false) => {
                    Err("medium HugePages can't be used if container requests multiple huge page sizes".into())
                }
            }
        }
        other => {
            let size = other.strip_prefix("HugePages-").and_then(bytes);
            let size = size.ok_or_else(|| format!("unknown storage medium {other:?}"))?;
            if huge_page_sizes(pod).contains(&size) {
                return Ok(Medium::HugePages(size));
            }
            Err(format!(
                "medium {other} can't be used if no container requests huge pages of that size"
            ))
        }
    }
}

fn bytes(amount: &str) -> Option<u64> {
    let amount = Quantity::parse(amount).ok()?;
    u64::try_from(amount.value()).ok().filter(|bytes| *bytes > 0)
}

/// Returns the distinct huge page sizes that the pod requests.
fn huge_page_sizes(pod: &Pod) -> Vec<u64> {
    let spec = pod.spec.as_ref();
    let of_pod = spec.and_then(|spec| spec.resources.as_ref());
    let of_containers = pods::containers(pod).filter_map(|container| container.resources.as_ref());
    let requests = of_pod
        .into_iter()
        .chain(of_containers)
        .filter_map(|resources| resources.requests.as_ref());
    let names = requests.flat_map(|requests| requests.keys());
    let mut sizes: Vec<u64> = names.filter_map(|name| bytes(name.strip_prefix(HUGE_PAGES)?)).collect();
    sizes.order();
    sizes.dedup();
    sizes
}

/// Returns the size of a memory-backed volume: the smallest of `sizeLimit`, the pod's memory limit and node
/// allocatable.
pub(crate) fn memory_bytes(pod: &Pod, empty: Option<&EmptyDirVolumeSource>, allocatable: &Amounts) -> u64 {
    let has_limit = |container: &k8s_openapi::api::core::v1::Container| {
        let limits = container
            .resources
            .as_ref()
            .and_then(|resources| resources.limits.as_ref());
        limits.is_some_and(|limits| limits.contains_key(MEMORY))
    };
    let of_pod = pod.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    let is_limited = of_pod.is_some_and(|resources| resources.limits.iter().flatten().any(|(name, _)| name == MEMORY))
        || pods::containers(pod).all(has_limit);
    let of_pod = engenho_podspec::limits(pod).get(MEMORY).copied().filter(|_| is_limited);
    let own = empty.and_then(|empty| Quantity::parse(&empty.size_limit.as_ref()?.0).ok());
    let node = allocatable.get(MEMORY).copied();
    let sizes = [node, of_pod, own]
        .into_iter()
        .flatten()
        .filter(|size| *size > Quantity::ZERO);
    let least = sizes.min().unwrap_or(Quantity::ZERO);
    u64::try_from(least.value()).unwrap_or_default()
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
