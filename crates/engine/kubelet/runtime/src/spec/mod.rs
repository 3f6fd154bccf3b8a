//! OCI runtime spec generation: converts a CRI container config to `config.json` for libcontainer and `launch` for the
//! launcher. Pure.

pub(crate) mod capabilities;
pub(crate) mod mounts;
pub(crate) mod process;
pub(crate) mod profiles;
pub(crate) mod users;

use std::collections::BTreeSet;
use std::path::Path;

use engenho_cri::v1;
use serde_json::{Value, json};

use crate::cdi::Hook;
use crate::cgroup::Hierarchies;
use crate::cgroup::devices::{self, Rule};
use crate::cgroup::limits::CgroupWrite;
use mounts::{Bind, MountPlan};
use process::ImageDefaults;
use users::Identity;

/// An invalid container config.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SpecError {
    #[error("no command specified: set `command` in the container, or ENTRYPOINT or CMD in the image")]
    NoCommand,
    #[error("{0} contains a NUL byte")]
    ZeroByte(&'static str),
    #[error("environment variable {0:?} contains a NUL byte")]
    Variable(String),
    #[error("unable to find user {0}: no matching entries in passwd file of the image")]
    User(String),
    #[error("unable to find group {0}: no matching entries in group file of the image")]
    Group(String),
    #[error("runAsGroup is specified without a runAsUser")]
    GroupWithoutUser,
    #[error("working directory {0:?} is not an absolute path")]
    WorkingDir(String),
    #[error("mount path {0:?} is not an absolute path")]
    ContainerPath(String),
    #[error("recursive read-only mount {0:?} must be read-only and have private propagation")]
    RecursiveReadOnly(String),
    #[error("unknown security profile {0:?}: use runtime/default, unconfined or localhost/NAME")]
    Profile(String),
    #[error("user or group ID 4294967295 is reserved: set runAsUser and runAsGroup")]
    ReservedId,
}

/// Host features and limits that affect container specs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Host {
    /// Capabilities that this process can grant.
    pub(crate) capabilities: u64,
    /// Lowest `oom_score_adj` that may be set; `None` if unrestricted.
    pub(crate) oom_score_adj_min: Option<i32>,
    /// Hard limit on open files.
    pub(crate) open_files_max: u64,
    /// True if pods can use user namespaces.
    pub(crate) user_namespaces: bool,
    pub(crate) apparmor: crate::apparmor::AppArmor,
    /// Set if this process is itself in a user namespace.
    pub(crate) nesting: Option<crate::nesting::Nesting>,
}

impl Host {
    /// Returns the supplementary groups to set: none if the kernel forbids that.
    fn groups<'a>(&self, groups: &'a [u32]) -> &'a [u32] {
        match &self.nesting {
            Some(nesting) if !nesting.can_set_groups => &[],
            _ => groups,
        }
    }

    /// Returns the cgroup v1 writes and the cgroup v2 program that allow only these devices. Both are empty in a user
    /// namespace, where the kernel accepts neither.
    pub(crate) fn device_filter(
        &self,
        cgroups: &Hierarchies,
        group: &str,
        rules: &[Rule],
    ) -> (Vec<CgroupWrite>, Vec<u64>) {
        if self.nesting.is_some() {
            return (Vec::new(), Vec::new());
        }
        let program = match cgroups.unified() && !rules.contains(&devices::EVERYTHING) {
            true => devices::program(rules),
            false => Vec::new(),
        };
        (devices::settings(cgroups, group, rules), program)
    }
}

/// Container annotation with which the kubelet asks for a file size limit of zero, because a claim has filled its disk.
const NO_FILE_WRITES: &str = "engenho.io/no-file-writes";
pub(crate) const FILE_SIZE_LIMIT: &str = "RLIMIT_FSIZE";

/// Soft `RLIMIT_NOFILE` of containers. Programs that close every possible descriptor would take minutes with typical
/// server limits.
const OPEN_FILES: u64 = 1024;

/// Launcher parameters: the setup that libcontainer does not do, or does too early. Shims of older releases read this
/// message, so fields are only ever added.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Launch {
    /// The program and its arguments.
    #[prost(string, repeated, tag = "1")]
    pub(crate) args: Vec<String>,
    /// The environment as `NAME=value`.
    #[prost(bytes = "vec", repeated, tag = "2")]
    pub(crate) env: Vec<Vec<u8>>,
    /// The working directory, created if missing.
    #[prost(string, tag = "3")]
    pub(crate) working_dir: String,
    /// Capability bounding set.
    #[prost(uint64, tag = "4")]
    pub(crate) bounding: u64,
    /// Ambient capabilities, which a non-root user keeps.
    #[prost(uint64, tag = "5")]
    pub(crate) ambient: u64,
    /// seccomp BPF programs, in installation order.
    #[prost(bytes = "vec", repeated, tag = "6")]
    pub(crate) filters: Vec<Vec<u8>>,
    /// Mount propagation, by container path.
    #[prost(message, repeated, tag = "7")]
    pub(crate) propagation: Vec<Propagation>,
    /// cgroup writes to apply before the program starts.
    #[prost(message, repeated, tag = "8")]
    pub(crate) settings: Vec<CgroupWrite>,
    /// cgroup v2 only: the cgroup to attach the BPF device filter `device_program` to.
    #[prost(string, tag = "9")]
    pub(crate) device_group: String,
    /// See `device_group`.
    #[prost(fixed64, repeated, tag = "10")]
    pub(crate) device_program: Vec<u64>,
    /// True for the pause process of a pod with a shared PID namespace, which executes nothing and reaps orphans.
    #[prost(bool, tag = "11")]
    pub(crate) pause: bool,
    /// Mounts that the launcher attaches on top of libcontainer's, in order.
    #[prost(message, repeated, tag = "12")]
    pub(crate) late_mounts: Vec<LateMount>,
    /// Set if the pod has a user namespace.
    #[prost(message, optional, tag = "13")]
    pub(crate) users: Option<PodUserNamespace>,
    /// Makes the container's root a shared mount, as runc does for a container with a bidirectional mount.
    #[prost(bool, tag = "14")]
    pub(crate) shared_root: bool,
    /// Set if the pod's runtime handler has an engine for guest programs.
    #[prost(message, optional, tag = "15")]
    pub(crate) guest: Option<crate::guest::spec::GuestLaunch>,
    /// Directories below `/dev` that libcontainer creates for device nodes.
    #[prost(string, repeated, tag = "16")]
    pub(crate) device_dirs: Vec<String>,
}

/// A pod's user namespace, and the user that a process takes in it.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct PodUserNamespace {
    /// Path of the user namespace file.
    #[prost(string, tag = "1")]
    pub(crate) namespace: String,
    /// Host UID and GID of the pod's root user.
    #[prost(uint32, tag = "2")]
    pub(crate) root_uid: u32,
    #[prost(uint32, tag = "3")]
    pub(crate) root_gid: u32,
    /// Set for an exec process: it starts in the host's user namespace, and the launcher switches it to
    /// this user in the pod's.
    #[prost(message, optional, tag = "4")]
    pub(crate) user: Option<ProcessUser>,
}

/// UID and groups of a process. The first group is the primary one.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ProcessUser {
    #[prost(uint32, tag = "1")]
    pub(crate) uid: u32,
    #[prost(uint32, repeated, tag = "2")]
    pub(crate) groups: Vec<u32>,
}

/// A mount that is cloned on the host and attached by the launcher. Used for the host's `/dev` and paths below it,
/// where libcontainer would otherwise create its device nodes on the host.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct LateMount {
    /// Path on the host.
    #[prost(string, tag = "1")]
    pub(crate) source: String,
    /// Path in the container.
    #[prost(string, tag = "2")]
    pub(crate) target: String,
    #[prost(bool, tag = "3")]
    pub(crate) readonly: bool,
    /// True if submounts are read-only too.
    #[prost(bool, tag = "4")]
    pub(crate) recursive_readonly: bool,
    /// True if the mount is idmapped to the pod's user namespace.
    #[prost(bool, tag = "5")]
    pub(crate) mapped: bool,
}

/// Propagation mode of a mount that does not propagate to the host.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Propagation {
    #[prost(string, tag = "1")]
    pub(crate) path: String,
    /// True for `rslave` (host mounts appear in the container), false for `rprivate`.
    #[prost(bool, tag = "2")]
    pub(crate) from_host: bool,
    /// See [`Bind::executable`].
    #[prost(bool, tag = "3")]
    pub(crate) executable: bool,
}

/// The namespaces that a container joins or creates.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Namespaces {
    /// OCI namespace type and the file to join; `None` creates a new namespace.
    pub(crate) list: Vec<(&'static str, Option<String>)>,
}

/// Inputs of [`bundle`].
pub(crate) struct Input<'a> {
    pub(crate) config: &'a v1::ContainerConfig,
    pub(crate) image: &'a ImageDefaults,
    pub(crate) identity: &'a Identity,
    pub(crate) host: &'a Host,
    pub(crate) apparmor_profile: Option<&'a str>,
    /// The container's hostname.
    pub(crate) hostname: &'a str,
    pub(crate) rootfs: &'a Path,
    pub(crate) namespaces: Namespaces,
    /// Bind mounts, both requested and standard, with resolved sources.
    pub(crate) binds: Vec<Bind>,
    /// cgroup v1 only: each hierarchy's name under `/sys/fs/cgroup`, and its host directory.
    pub(crate) v1_cgroups: Vec<(String, String)>,
    /// The container's cgroup path.
    pub(crate) group: &'a str,
    /// Device nodes to create in `/dev`.
    pub(crate) devices: &'a [DeviceNode],
    /// CDI hooks to run before the container's program.
    pub(crate) hooks: &'a [Hook],
    pub(crate) filters: Vec<Vec<u8>>,
    pub(crate) settings: Vec<CgroupWrite>,
    pub(crate) device_program: Vec<u64>,
    /// Set if the pod has a user namespace.
    pub(crate) users: Option<PodUserNamespace>,
}

/// A device node in a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DeviceNode {
    /// Path on the host.
    pub(crate) source: String,
    /// Path in the container.
    pub(crate) path: String,
    /// Device type, numbers and permissions.
    pub(crate) rule: Rule,
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

/// Contents of a container's OCI bundle.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Bundle {
    /// `config.json`, in OCI runtime spec 1.0.
    pub(crate) config: Value,
    pub(crate) launch: Launch,
}

/// Returns a container's security context, or the default.
pub(crate) fn security(config: &v1::ContainerConfig) -> v1::LinuxContainerSecurityContext {
    let linux = config.linux.as_ref();
    linux
        .and_then(|linux| linux.security_context.clone())
        .unwrap_or_default()
}

/// Returns a container's resources, or the default.
pub(crate) fn resources(config: &v1::ContainerConfig) -> v1::LinuxContainerResources {
    let linux = config.linux.as_ref();
    linux.and_then(|linux| linux.resources.clone()).unwrap_or_default()
}

/// Builds a container's OCI bundle.
pub(crate) fn bundle(input: Input<'_>) -> Result<Bundle, SpecError> {
    let security = security(input.config);
    let privileged = security.privileged;
    let bounding = capabilities::bounding(security.capabilities.as_ref(), privileged, input.host.capabilities);
    let working_dir = working_dir(input.config, input.image)?;
    let MountPlan {
        mounts,
        propagation,
        late,
        shared,
    } = mounts::plan(&input, privileged)?;
    // `mknod` is not permitted in a user namespace, so devices are bind-mounted there.
    let (devices, taken_along) = match input.users.is_some() || input.host.nesting.is_some() {
        false => (input.devices, &[][..]),
        true => (&[][..], input.devices),
    };
    let late = taken_along.iter().map(device_mount).chain(late).collect();
    // libcontainer creates devices after the mounts, and fails where a mount already supplies one.
    let is_mounted = |path: &str| input.binds.iter().any(|bind| Path::new(path).starts_with(&bind.target));
    let created = devices.iter().filter(|node| !is_mounted(&node.path));
    let device_dirs = device_dirs(created.clone());
    let devices: Vec<Value> = created.map(device).collect();
    let fence = |paths: &[String]| if privileged { Vec::new() } else { paths.to_vec() };

    let mut config = json!({
        "ociVersion": "1.0.2",
        "root": { "path": input.rootfs, "readonly": security.readonly_rootfs },
        "mounts": mounts,
        "process": process(&input, &security),
        "linux": {
            "cgroupsPath": input.group,
            "namespaces": namespaces(&input.namespaces),
            "devices": devices,
            "maskedPaths": fence(&security.masked_paths),
            "readonlyPaths": fence(&security.readonly_paths),
        },
    });
    for Hook { hook_name, .. } in input.hooks {
        let all = input.hooks.iter().filter(|hook| hook.hook_name == *hook_name);
        config["hooks"][hook_name] = json!(all.collect::<Vec<_>>());
    }
    let launch = Launch {
        args: process::command_line(input.config, input.image)?,
        env: process::environment(input.config, input.image, input.hostname, &input.identity.home)?,
        working_dir,
        bounding,
        ambient: capabilities::ambient(security.capabilities.as_ref(), bounding),
        filters: input.filters,
        propagation,
        settings: input.settings,
        device_group: if input.device_program.is_empty() {
            String::new()
        } else {
            input.group.to_owned()
        },
        device_program: input.device_program,
        pause: false,
        late_mounts: late,
        users: input.users,
        shared_root: shared,
        guest: None,
        device_dirs,
    };
    Ok(Bundle { config, launch })
}

/// Builds the bundle of the pause process for a pod with a shared PID namespace. The process is unprivileged and has an
/// empty rootfs. `joined` holds the pod's namespaces and a new PID namespace.
pub(crate) fn pause(rootfs: &Path, group: &str, joined: &Namespaces, host: &Host) -> Bundle {
    const NOBODY: u32 = 65_535;
    let all = capabilities::names(host.capabilities);
    let config = json!({
        "ociVersion": "1.0.2",
        "root": { "path": rootfs, "readonly": true },
        "mounts": [{
            "destination": "/dev",
            "type": "tmpfs",
            "source": "tmpfs",
            "options": ["nosuid", "noexec", "mode=755", "size=64k"],
        }, {
            // libcontainer reads `/proc/self` before it starts the process.
            "destination": "/proc",
            "type": "proc",
            "source": "proc",
            "options": ["nosuid", "noexec", "nodev"],
        }],
        "process": {
            "terminal": false,
            "user": { "uid": NOBODY, "gid": NOBODY, "additionalGids": host.groups(&[NOBODY]) },
            "args": ["pause"],
            "env": ["PATH=/", "HOME=/"],
            "cwd": "/",
            "capabilities": { "bounding": all, "effective": all, "permitted": all, "inheritable": [], "ambient": [] },
            "noNewPrivileges": true,
            // OOM-kill the pause process last, because its exit kills every process in the pod.
            "oomScoreAdj": host.oom_score_adj_min.unwrap_or(-998).max(-998),
        },
        "linux": { "cgroupsPath": group, "namespaces": namespaces(joined) },
    });
    let launch = Launch {
        pause: true,
        ..Launch::default()
    };
    Bundle { config, launch }
}

/// Builds the OCI `process`. It keeps all capabilities, which the launcher needs for the final steps and then drops.
fn process(input: &Input<'_>, security: &v1::LinuxContainerSecurityContext) -> Value {
    let all = capabilities::names(input.host.capabilities);
    let asked = resources(input.config).oom_score_adj.clamp(-1000, 1000) as i32;
    let oom_score_adj = input.host.oom_score_adj_min.map_or(asked, |least| asked.max(least));
    let open_files = input.host.open_files_max;
    let mut process = json!({
        "terminal": input.config.tty,
        "user": {
            "uid": input.identity.uid,
            "gid": input.identity.gid,
            "additionalGids": input.host.groups(&input.identity.groups),
            "umask": 0o022,
        },
        // Placeholders: the launcher has the real values. Setting HOME prevents a home directory lookup that could load
        // code from the image.
        "args": ["launch"],
        "env": ["PATH=/", "HOME=/"],
        "cwd": "/",
        "capabilities": { "bounding": all, "effective": all, "permitted": all, "inheritable": [], "ambient": [] },
        "noNewPrivileges": security.no_new_privs && !security.privileged,
        "oomScoreAdj": oom_score_adj,
        "rlimits": [{ "type": "RLIMIT_NOFILE", "soft": OPEN_FILES.min(open_files), "hard": open_files }],
    });
    if input.config.annotations.contains_key(NO_FILE_WRITES)
        && let Some(limits) = process["rlimits"].as_array_mut()
    {
        // The hard limit stays, so that the kubelet can lift the soft one without CAP_SYS_RESOURCE.
        let hard = rustix::process::getrlimit(rustix::process::Resource::Fsize).maximum;
        limits.push(json!({ "type": FILE_SIZE_LIMIT, "soft": 0, "hard": hard.unwrap_or(u64::MAX) }));
    }
    if let Some(profile) = input.apparmor_profile {
        process["apparmorProfile"] = json!(profile);
    }
    process
}

fn namespaces(namespaces: &Namespaces) -> Vec<Value> {
    let all = namespaces.list.iter();
    all.map(|(kind, path)| match path {
        Some(path) => json!({ "type": kind, "path": path }),
        None => json!({ "type": kind }),
    })
    .collect()
}

fn device(device: &DeviceNode) -> Value {
    let kind = match device.rule.kind {
        crate::cgroup::devices::Kind::Block => "b",
        _ => "c",
    };
    json!({
        "path": device.path,
        "type": kind,
        "major": device.rule.major.unwrap_or_default(),
        "minor": device.rule.minor.unwrap_or_default(),
        "fileMode": device.mode,
        "uid": device.uid,
        "gid": device.gid,
    })
}

/// Returns the directories between `/dev` and the device nodes.
fn device_dirs<'a>(nodes: impl Iterator<Item = &'a DeviceNode>) -> Vec<String> {
    let parents = nodes.flat_map(|node| Path::new(&node.path).ancestors().skip(1));
    let dirs: BTreeSet<&str> = parents
        .filter_map(Path::to_str)
        .filter(|dir| dir.starts_with("/dev/"))
        .collect();
    dirs.into_iter().map(str::to_owned).collect()
}

fn device_mount(device: &DeviceNode) -> LateMount {
    LateMount {
        source: device.source.clone(),
        target: device.path.clone(),
        ..LateMount::default()
    }
}

fn working_dir(config: &v1::ContainerConfig, image: &ImageDefaults) -> Result<String, SpecError> {
    let dir = match (config.working_dir.as_str(), image.working_dir.as_str()) {
        ("", "") => "/",
        ("", dir) | (dir, _) => dir,
    };
    match dir.starts_with('/') && !dir.contains('\0') {
        true => Ok(dir.to_owned()),
        false => Err(SpecError::WorkingDir(dir.to_owned())),
    }
}

#[cfg(test)]
#[path = "spec_tests.rs"]
mod tests;
