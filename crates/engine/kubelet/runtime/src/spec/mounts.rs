//! OCI mounts of a container: the standard kernel filesystems and the pod's bind mounts.

use std::path::{Component, Path};

use engenho_cri::v1;
use foundation::ordered::Order;
use serde_json::{Value, json};

use super::{Input, LateMount, Propagation, SpecError};

/// Paths that libcontainer fills after its mounts. It fails if their files exist, or would create them on the host.
const FILLED_BY_LIBCONTAINER: [&str; 12] = [
    "/dev",
    "/dev/full",
    "/dev/kcore",
    "/dev/null",
    "/dev/ptmx",
    "/dev/random",
    "/dev/stderr",
    "/dev/stdin",
    "/dev/stdout",
    "/dev/tty",
    "/dev/urandom",
    "/dev/zero",
];

/// A bind mount from the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Bind {
    pub(crate) source: String,
    /// Absolute path in the container.
    pub(crate) target: String,
    pub(crate) readonly: bool,
    /// True if submounts are read-only too.
    pub(crate) recursive_readonly: bool,
    pub(crate) propagation: v1::MountPropagation,
    /// True if the mount is idmapped to the pod's user namespace.
    pub(crate) mapped: bool,
    /// True if the mount does not inherit `noexec` from the host.
    pub(crate) executable: bool,
}

impl Bind {
    /// Creates a writable mount with private propagation.
    pub(crate) fn new(source: impl Into<String>, target: impl Into<String>) -> Bind {
        Bind {
            source: source.into(),
            target: target.into(),
            readonly: false,
            recursive_readonly: false,
            propagation: v1::MountPropagation::PropagationPrivate,
            mapped: false,
            executable: false,
        }
    }
}

pub(super) struct MountPlan {
    /// Entries of the OCI spec's `mounts`.
    pub(super) mounts: Vec<Value>,
    pub(super) propagation: Vec<Propagation>,
    pub(super) late: Vec<LateMount>,
    /// True if any mount propagates to the host.
    pub(super) shared: bool,
}

/// Orders mounts by depth, so that none hides another. In a user namespace the container cannot resolve host paths, so
/// all bind mounts become late mounts.
pub(super) fn plan(input: &Input<'_>, privileged: bool) -> Result<MountPlan, SpecError> {
    let mut binds: Vec<&Bind> = Vec::new();
    for bind in &input.binds {
        let target = Path::new(&bind.target);
        if !target.is_absolute() || bind.target.contains('\0') {
            return Err(SpecError::ContainerPath(bind.target.clone()));
        }
        if bind.recursive_readonly && !(bind.readonly && is_private(bind)) {
            return Err(SpecError::RecursiveReadOnly(bind.target.clone()));
        }
        // A later mount on the same target wins, so that the pod's mounts override the standard ones.
        binds.retain(|other| !same(Path::new(&other.target), target));
        binds.push(bind);
    }
    binds.order_by_key(|bind| depth(&bind.target));

    let spreads = |bind: &&&Bind| bind.propagation == v1::MountPropagation::PropagationBidirectional;
    // Everything below a late mount is late too.
    let late_roots: Vec<&Bind> = binds
        .iter()
        .copied()
        .filter(|bind| must_be_late(bind, &binds))
        .collect();
    let late = |path: &str| input.users.is_some() || late_roots.iter().any(|bind| holds(bind, path));
    let is_replaced = |path: &str| binds.iter().any(|bind| holds(bind, path) && !late(&bind.target));
    let mut mounts = own(input, privileged);
    mounts.retain(|mount| !mount["destination"].as_str().is_some_and(is_replaced));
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

/// Returns whether a mount has to be cloned on the host and attached by the launcher.
fn must_be_late(bind: &Bind, all: &[&Bind]) -> bool {
    let would_lose_propagation = match bind.propagation {
        v1::MountPropagation::PropagationPrivate => false,
        // Making the outer mount private affects all that is mounted in it by then.
        v1::MountPropagation::PropagationHostToContainer => {
            all.iter().any(|outer| is_private(outer) && holds(outer, &bind.target))
        }
        // libcontainer makes slaves of all its mounts.
        v1::MountPropagation::PropagationBidirectional => true,
    };
    would_lose_propagation
        || FILLED_BY_LIBCONTAINER
            .iter()
            .any(|path| same(Path::new(path), Path::new(&bind.target)))
}

fn is_private(bind: &Bind) -> bool {
    bind.propagation == v1::MountPropagation::PropagationPrivate
}

/// Returns whether a path is at or below a mount's target.
fn holds(bind: &Bind, path: &str) -> bool {
    Path::new(path).starts_with(&bind.target)
}

fn propagation(bind: &Bind) -> Propagation {
    Propagation {
        path: bind.target.clone(),
        executable: bind.executable,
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

/// Returns the standard kernel filesystems: proc, sysfs, devpts, mqueue and cgroup.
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
    if input.v1_cgroups.is_empty() && privileged {
        // A privileged container shares the host's cgroup namespace, where a new mount would reset host-wide options
        // such as `nsdelegate`.
        mounts.push(json!({"destination": "/sys/fs/cgroup", "type": "bind", "source": "/sys/fs/cgroup", "options": ["rbind", "rprivate"]}));
        return mounts;
    }
    if input.v1_cgroups.is_empty() {
        mounts.push(mount(
            "/sys/fs/cgroup",
            "cgroup",
            &["nosuid", "noexec", "nodev", "relatime", access],
        ));
        return mounts;
    }
    // Each container sees only its own cgroups, and cannot change its own limits.
    mounts.push(mount(
        "/sys/fs/cgroup",
        "tmpfs",
        &["nosuid", "noexec", "nodev", "mode=755", "size=64k"],
    ));
    mounts.extend(input.v1_cgroups.iter().map(|(name, dir)| {
        json!({
            "destination": format!("/sys/fs/cgroup/{name}"),
            "type": "bind",
            "source": dir,
            "options": ["rbind", "nosuid", "noexec", "nodev", access],
        })
    }));
    mounts
}

/// Returns the number of names in a path.
pub(crate) fn depth(path: &str) -> usize {
    let normal = |part: &Component<'_>| matches!(part, Component::Normal(_));
    Path::new(path).components().filter(normal).count()
}

/// Returns whether two paths are equal, ignoring redundant slashes.
fn same(one: &Path, other: &Path) -> bool {
    one.components().eq(other.components())
}
