//! From the messages of the Container Runtime Interface to what libcontainer and the launcher of a container read.
//! Nothing here touches the machine.

pub(crate) mod capabilities;
pub(crate) mod mounts;
pub(crate) mod process;
pub(crate) mod users;

use std::path::Path;

use engenho_cri::v1;
use serde_json::{Value, json};

use crate::cdi::Hook;
use crate::cgroup::devices::Rule;
use crate::cgroup::limits::Setting;
use mounts::{Bind, MountPlan};
use process::ImageDefaults;
use users::Identity;

/// Why a container cannot be made as it is asked for.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SpecError {
    #[error("no command specified: neither the pod nor the image names one")]
    NoCommand,
    #[error("{0} contains a zero byte")]
    ZeroByte(&'static str),
    #[error("the environment variable {0:?} contains a zero byte")]
    Variable(String),
    #[error("unable to find user {0}: no matching entries in passwd file of the image")]
    User(String),
    #[error("unable to find group {0}: no matching entries in group file of the image")]
    Group(String),
    #[error("a group to run as needs a user to run as")]
    GroupWithoutUser,
    #[error("the working directory {0:?} is not absolute")]
    WorkingDir(String),
    #[error("the path {0:?} in the container is not absolute")]
    ContainerPath(String),
}

/// What this machine can do, as far as containers depend on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Host {
    /// Capabilities that can be given away.
    pub(crate) capabilities: u64,
    /// The lowest score for the out-of-memory killer that may be set; `None` if any may.
    pub(crate) oom_score_adj_min: Option<i32>,
    /// Open files of a process, at most.
    pub(crate) open_files_max: u64,
    /// Pods can have users of their own.
    pub(crate) user_namespaces: bool,
    pub(crate) apparmor: crate::apparmor::AppArmor,
}

/// How many files a process of a container may open before it asks for more. Programs that close all possible files
/// one by one take minutes with the limits that servers have.
const OPEN_FILES: u64 = 1024;

/// What starts a program in a container that libcontainer has set up: everything that it doesn't do, or does too
/// early. A shim of an older release may read it, so fields are only ever added.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Launch {
    /// The program and its arguments.
    #[prost(string, repeated, tag = "1")]
    pub(crate) args: Vec<String>,
    /// The environment as `NAME=value`.
    #[prost(bytes = "vec", repeated, tag = "2")]
    pub(crate) env: Vec<Vec<u8>>,
    /// The working directory. It is made if it isn't there.
    #[prost(string, tag = "3")]
    pub(crate) working_dir: String,
    /// Capabilities that the program and its children can ever have.
    #[prost(uint64, tag = "4")]
    pub(crate) bounding: u64,
    /// Capabilities that an ordinary user keeps.
    #[prost(uint64, tag = "5")]
    pub(crate) ambient: u64,
    /// Programs for seccomp, in the order in which they are installed.
    #[prost(bytes = "vec", repeated, tag = "6")]
    pub(crate) filters: Vec<Vec<u8>>,
    /// How mounts spread, by path in the container.
    #[prost(message, repeated, tag = "7")]
    pub(crate) propagation: Vec<Propagation>,
    /// What is written to control groups before the program starts.
    #[prost(message, repeated, tag = "8")]
    pub(crate) settings: Vec<Setting>,
    /// With control groups of version 2: the group, and the program that decides about devices.
    #[prost(string, tag = "9")]
    pub(crate) device_group: String,
    /// See `device_group`.
    #[prost(fixed64, repeated, tag = "10")]
    pub(crate) device_program: Vec<u64>,
    /// This is the first process of a pod whose containers see each other's processes: it starts nothing and reaps.
    #[prost(bool, tag = "11")]
    pub(crate) pause: bool,
    /// Mounts that hide what libcontainer prepares, in this order.
    #[prost(message, repeated, tag = "12")]
    pub(crate) late_mounts: Vec<LateMount>,
    /// The pod has users of its own.
    #[prost(message, optional, tag = "13")]
    pub(crate) users: Option<PodUsers>,
    /// Makes the container's root a shared mount, as runc does for a container with a bidirectional mount.
    #[prost(bool, tag = "14")]
    pub(crate) shared_root: bool,
}

/// The users of a pod, and who of them a process is.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct PodUsers {
    /// The file that holds the user namespace.
    #[prost(string, tag = "1")]
    pub(crate) namespace: String,
    /// Root of the pod, as user and group of the machine.
    #[prost(uint32, tag = "2")]
    pub(crate) root_uid: u32,
    #[prost(uint32, tag = "3")]
    pub(crate) root_gid: u32,
    /// A process that comes later: libcontainer leaves it with the machine's users, and it becomes the pod's here.
    #[prost(message, optional, tag = "4")]
    pub(crate) user: Option<ProcessUser>,
}

/// User and groups of a process. The first group is its own.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ProcessUser {
    #[prost(uint32, tag = "1")]
    pub(crate) uid: u32,
    #[prost(uint32, repeated, tag = "2")]
    pub(crate) groups: Vec<u32>,
}

/// A mount that is taken along from the host. For the host's `/dev` and what is below it: if libcontainer did it, it
/// would make its devices on the host.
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
    /// Mounts below are read-only too.
    #[prost(bool, tag = "4")]
    pub(crate) recursive_readonly: bool,
    /// Files belong to the users of the pod.
    #[prost(bool, tag = "5")]
    pub(crate) mapped: bool,
}

/// How a mount spreads to and from the host.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Propagation {
    #[prost(string, tag = "1")]
    pub(crate) path: String,
    /// Mounts on the host appear; else nothing does.
    #[prost(bool, tag = "2")]
    pub(crate) from_host: bool,
}

/// Namespaces of a container: files of those that it joins, and which ones are its own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Namespaces {
    /// Kind (as the runtime specification names it) and file; without a file it is a new one.
    pub(crate) list: Vec<(&'static str, Option<String>)>,
}

/// All that a container is made of.
pub(crate) struct Input<'a> {
    pub(crate) config: &'a v1::ContainerConfig,
    pub(crate) image: &'a ImageDefaults,
    pub(crate) identity: &'a Identity,
    pub(crate) host: &'a Host,
    pub(crate) apparmor_profile: Option<&'a str>,
    /// Name of the machine that the container sees.
    pub(crate) hostname: &'a str,
    pub(crate) rootfs: &'a Path,
    pub(crate) namespaces: Namespaces,
    /// Mounts of the pod and those that every container has, sources resolved.
    pub(crate) binds: Vec<Bind>,
    /// With control groups of version 1: name below `/sys/fs/cgroup` and directory of each.
    pub(crate) legacy_groups: Vec<(String, String)>,
    /// Path of the container's control group.
    pub(crate) group: &'a str,
    /// Devices that are made in `/dev`.
    pub(crate) devices: &'a [DeviceNode],
    /// What has to run for them before the container's program.
    pub(crate) hooks: &'a [Hook],
    pub(crate) filters: Vec<Vec<u8>>,
    pub(crate) settings: Vec<Setting>,
    pub(crate) device_program: Vec<u64>,
    /// Users of the pod, if it has its own.
    pub(crate) users: Option<PodUsers>,
}

/// A device in a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DeviceNode {
    /// Path on the host.
    pub(crate) source: String,
    /// Path in the container.
    pub(crate) path: String,
    /// Kind, numbers and permissions.
    pub(crate) rule: Rule,
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
}

/// A container, ready to be started.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Bundle {
    /// `config.json` of the runtime specification 1.0.
    pub(crate) config: Value,
    pub(crate) launch: Launch,
}

/// Security settings of a container; the default ones if it has none.
pub(crate) fn security(config: &v1::ContainerConfig) -> v1::LinuxContainerSecurityContext {
    let linux = config.linux.as_ref();
    linux
        .and_then(|linux| linux.security_context.clone())
        .unwrap_or_default()
}

/// Limits of a container; the default ones if it has none.
pub(crate) fn resources(config: &v1::ContainerConfig) -> v1::LinuxContainerResources {
    let linux = config.linux.as_ref();
    linux.and_then(|linux| linux.resources.clone()).unwrap_or_default()
}

/// Puts a container together.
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
    // Only the users of the machine may make devices.
    let (devices, taken_along) = match input.users {
        None => (input.devices, &[][..]),
        Some(_) => (&[][..], input.devices),
    };
    let late = taken_along.iter().map(device_mount).chain(late).collect();
    let fence = |paths: &[String]| if privileged { Vec::new() } else { paths.to_vec() };

    let mut config = json!({
        "ociVersion": "1.0.2",
        "root": { "path": input.rootfs, "readonly": security.readonly_rootfs },
        "mounts": mounts,
        "process": process(&input, &security),
        "linux": {
            "cgroupsPath": input.group,
            "namespaces": namespaces(&input.namespaces),
            "devices": devices.iter().map(device).collect::<Vec<_>>(),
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
    };
    Ok(Bundle { config, launch })
}

/// The first process of a pod whose containers see each other's processes. It has nothing, sees nothing and is nobody;
/// `namespaces` are those of the pod and a new one for processes.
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
            // libcontainer looks at itself there before it starts the process.
            "destination": "/proc",
            "type": "proc",
            "source": "proc",
            "options": ["nosuid", "noexec", "nodev"],
        }],
        "process": {
            "terminal": false,
            "user": { "uid": NOBODY, "gid": NOBODY, "additionalGids": [NOBODY] },
            "args": ["pause"],
            "env": ["PATH=/", "HOME=/"],
            "cwd": "/",
            "capabilities": { "bounding": all, "effective": all, "permitted": all, "inheritable": [], "ambient": [] },
            "noNewPrivileges": true,
            // The last of the pod to be killed: with it, all others end.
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

/// The process as libcontainer sets it up. It keeps all capabilities: the launcher needs them for what comes last,
/// and drops them.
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
            "additionalGids": input.identity.groups,
            "umask": 0o022,
        },
        // The launcher has the real ones. With HOME set, nobody looks for the home directory with code of the image.
        "args": ["launch"],
        "env": ["PATH=/", "HOME=/"],
        "cwd": "/",
        "capabilities": { "bounding": all, "effective": all, "permitted": all, "inheritable": [], "ambient": [] },
        "noNewPrivileges": security.no_new_privs && !security.privileged,
        "oomScoreAdj": oom_score_adj,
        "rlimits": [{ "type": "RLIMIT_NOFILE", "soft": OPEN_FILES.min(open_files), "hard": open_files }],
    });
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
