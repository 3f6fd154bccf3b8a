//! Mounts of a container: those that every one has, and those that its pod asks for.

use std::path::{Component, Path};

use engenho_cri::v1;
use serde_json::{Value, json};

use super::{Input, LateMount, Propagation, SpecError};

/// A file or directory of the host in a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Bind {
    pub(crate) source: String,
    /// Absolute path in the container.
    pub(crate) target: String,
    pub(crate) readonly: bool,
    /// Mounts below are read-only too.
    pub(crate) recursive_readonly: bool,
    pub(crate) propagation: v1::MountPropagation,
    /// Its files belong to the users of the pod, not to those of the machine.
    pub(crate) mapped: bool,
}

impl Bind {
    /// A writable mount that spreads nothing.
    pub(crate) fn new(source: impl Into<String>, target: impl Into<String>) -> Bind {
        Bind {
            source: source.into(),
            target: target.into(),
            readonly: false,
            recursive_readonly: false,
            propagation: v1::MountPropagation::PropagationPrivate,
            mapped: false,
        }
    }
}

pub(super) struct MountPlan {
    /// Entries of `mounts` in the runtime specification.
    pub(super) mounts: Vec<Value>,
    pub(super) propagation: Vec<Propagation>,
    pub(super) late: Vec<LateMount>,
    /// Some mount propagates to the host.
    pub(super) shared: bool,
}

/// Orders mounts so that none hides another: what is mounted further up comes first. Users of a pod's own may not look
/// for things on the host, so theirs are all taken along.
pub(super) fn plan(input: &Input<'_>, privileged: bool) -> Result<MountPlan, SpecError> {
    let mut binds: Vec<&Bind> = Vec::new();
    for bind in &input.binds {
        let target = Path::new(&bind.target);
        if !target.is_absolute() || bind.target.contains('\0') {
            return Err(SpecError::ContainerPath(bind.target.clone()));
        }
        // A later one takes the place of an earlier one: the pod's word counts more than ours.
        binds.retain(|other| !same(Path::new(&other.target), target));
        binds.push(bind);
    }
    binds.sort_by_key(|bind| depth(&bind.target));

    let taken = |path: &str| binds.iter().any(|bind| same(Path::new(&bind.target), Path::new(path)));
    let has_dev = taken("/dev");
    let spreads = |bind: &&&Bind| bind.propagation == v1::MountPropagation::PropagationBidirectional;
    // libcontainer gives all mounts the same propagation. A bidirectional one is therefore cloned on the host, where it stays
    // in its peer group, and attached by the launcher with everything below it.
    let is_in_shared = |path: &Path| binds.iter().filter(spreads).any(|bind| path.starts_with(&bind.target));
    let late = |path: &str| {
        let path = Path::new(path);
        input.users.is_some() || has_dev && path.starts_with("/dev") || is_in_shared(path)
    };
    let mut mounts: Vec<Value> = own(input, privileged)
        .into_iter()
        .filter(|mount| {
            mount["destination"]
                .as_str()
                .is_none_or(|path| path == "/dev" || late(path) || !taken(path))
        })
        .collect();
    mounts.extend(binds.iter().filter(|bind| !late(&bind.target)).map(|bind| entry(bind)));
    Ok(MountPlan {
        mounts,
        propagation: binds
            .iter()
            .filter(|bind| !spreads(bind))
            .map(|bind| propagation(bind))
            .collect(),
        late: binds
            .iter()
            .filter(|bind| late(&bind.target))
            .map(|bind| late_mount(bind))
            .collect(),
        shared: binds.iter().any(|bind| spreads(&bind)),
    })
}

fn propagation(bind: &Bind) -> Propagation {
    Propagation {
        path: bind.target.clone(),
        from_host: bind.propagation == v1::MountPropagation::PropagationHostToContainer,
    }
}

fn late_mount(bind: &Bind) -> LateMount {
    LateMount {
        source: bind.source.clone(),
        target: bind.target.clone(),
        readonly: bind.readonly,
        recursive_readonly: bind.recursive_readonly,
        mapped: bind.mapped,
    }
}

fn entry(bind: &Bind) -> Value {
    let access = match (bind.readonly, bind.recursive_readonly) {
        (_, true) => "rro",
        (true, false) => "ro",
        (false, false) => "rw",
    };
    let spread = match bind.propagation {
        v1::MountPropagation::PropagationPrivate => "rprivate",
        v1::MountPropagation::PropagationHostToContainer => "rslave",
        v1::MountPropagation::PropagationBidirectional => "rshared",
    };
    json!({
        "destination": bind.target,
        "type": "bind",
        "source": bind.source,
        "options": ["rbind", spread, access],
    })
}

/// The file systems of the kernel that programs expect.
fn own(input: &Input<'_>, privileged: bool) -> Vec<Value> {
    let mount = |target: &str, kind: &str, options: &[&str]| json!({ "destination": target, "type": kind, "source": kind, "options": options });
    let access = if privileged { "rw" } else { "ro" };
    let mut mounts = vec![
        mount("/proc", "proc", &["nosuid", "noexec", "nodev"]),
        mount("/dev", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
        mount(
            "/dev/pts",
            "devpts",
            &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"],
        ),
        mount("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
        mount("/sys", "sysfs", &["nosuid", "noexec", "nodev", access]),
    ];
    if input.legacy_groups.is_empty() && privileged {
        // It has the machine's namespace of groups, where a new mount would take options such as `nsdelegate` from all.
        mounts.push(json!({"destination": "/sys/fs/cgroup", "type": "bind", "source": "/sys/fs/cgroup", "options": ["rbind", "rprivate"]}));
        return mounts;
    }
    if input.legacy_groups.is_empty() {
        mounts.push(mount(
            "/sys/fs/cgroup",
            "cgroup",
            &["nosuid", "noexec", "nodev", "relatime", access],
        ));
        return mounts;
    }
    // Each container sees its own groups, and may not change its own limits.
    mounts.push(mount(
        "/sys/fs/cgroup",
        "tmpfs",
        &["nosuid", "noexec", "nodev", "mode=755", "size=64k"],
    ));
    mounts.extend(input.legacy_groups.iter().map(|(name, dir)| {
        json!({
            "destination": format!("/sys/fs/cgroup/{name}"),
            "type": "bind",
            "source": dir,
            "options": ["rbind", "nosuid", "noexec", "nodev", access],
        })
    }));
    mounts
}

fn depth(path: &str) -> usize {
    let normal = |part: &Component<'_>| matches!(part, Component::Normal(_));
    Path::new(path).components().filter(normal).count()
}

/// Whether two paths are the same but for slashes.
fn same(one: &Path, other: &Path) -> bool {
    one.components().eq(other.components())
}
