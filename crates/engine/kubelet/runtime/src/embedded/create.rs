//! Container creation: mounts the rootfs, and writes the OCI bundle that the shim starts the container from.

use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use engenho_cri::{RuntimeError, v1};
use foundation::input;
use oci_spec::image::ImageConfiguration;
use prost::Message;

use super::containers::mount_root;
use super::images::image_error;
use super::state::{self, Sandbox, pod_cgroup, process_namespace};
use super::{Embedded, blocking, error_context, host_path};
use crate::cgroup::Hierarchies;
use crate::cgroup::devices::{self, Access, Kind, Rule};
use crate::cgroup::limits::{self, CgroupWrite};
use crate::guest::{self, spec::GuestLaunch};
use crate::idmap::{IdMap, is_mapped};
use crate::layout::ContainerDirs;
use crate::mount_points::{View, resolve_targets};
use crate::mounts::{self, Overlay};
use crate::records::{self, ContainerRecord, ImageVolume};
use crate::spec::mounts::Bind;
use crate::spec::process::{ImageDefaults, stop_signal};
use crate::spec::users::{Accounts, Identity, identity};
use crate::spec::{self, Bundle, DeviceNode, Input, Launch, Namespaces, PodUserNamespace, capabilities};
use crate::{apparmor, cdi, image_volumes, nvidia, seccomp};

/// Maximum size of a seccomp profile, in bytes.
const PROFILE_BYTES_MAX: u64 = 4 << 20;

/// Directories of the host's `/dev` that are skipped, because each container gets its own or they hold no devices.
const NOT_FOR_CONTAINERS: [&str; 8] = [
    "pts",
    "shm",
    "fd",
    "mqueue",
    ".lxc",
    ".lxd-mounts",
    ".udev",
    "hugepages",
];

/// The cgroup v1 controllers in which libcontainer creates a container's cgroup. `rdma` and `misc` are not among them.
const V1_CONTROLLERS: [&str; 12] = [
    "blkio",
    "cpu",
    "cpuacct",
    "cpuset",
    "devices",
    "freezer",
    "hugetlb",
    "memory",
    "net_cls",
    "net_prio",
    "perf_event",
    "pids",
];

/// Inputs of container creation, gathered before anything is written.
struct ContainerInputs {
    config: v1::ContainerConfig,
    image: ImageDefaults,
    layers: Vec<String>,
    /// Layers of each image volume, in mount order.
    images: Vec<ImageVolume>,
    namespaces: Namespaces,
    hostname: String,
    group: String,
    userxattr: bool,
    /// ID mapping, if the pod has a user namespace.
    users: Option<IdMap>,
}

impl ContainerInputs {
    /// Returns the host UID and GID of the container's root user.
    fn root(&self) -> (u32, u32) {
        self.users.as_ref().map_or((0, 0), IdMap::root)
    }
}

impl Embedded {
    /// Writes the files and creates the mounts that a container needs in order to start.
    pub(super) async fn build(
        &self,
        id: &str,
        sandbox: &Arc<Sandbox>,
        config: v1::ContainerConfig,
        dirs: &ContainerDirs,
    ) -> Result<ContainerRecord, RuntimeError> {
        let images = &self.0.options.images;
        let spec_of_image = config.image.clone().unwrap_or_default();
        let image = images.find(&spec_of_image.image).ok_or_else(|| {
            RuntimeError::NotFound(format!("image {:?} is not present on this node", spec_of_image.image))
        })?;
        let defaults = images.config(&image).await.map_err(image_error)?;
        let layers = images.layers(&image, id).await.map_err(image_error)?;
        let mut volumes = Vec::new();
        for (number, volume) in config
            .mounts
            .iter()
            .filter_map(|mount| mount.image.as_ref())
            .enumerate()
        {
            let missing = || RuntimeError::NotFound(format!("image {:?} is not present on this node", volume.image));
            let found = images.find(&volume.image).ok_or_else(missing)?;
            let layers = images
                .layers(&found, &format!("{id}-{number}"))
                .await
                .map_err(image_error)?;
            volumes.push(ImageVolume { layers: texts(layers) });
        }

        let pod = sandbox.config();
        let parts = ContainerInputs {
            image: image_defaults(&defaults),
            layers: texts(layers),
            images: volumes,
            namespaces: self.namespaces_for(sandbox, &config)?,
            // The pod's containers can write to this file.
            hostname: input::read_to_string(sandbox.dirs.persistent.join("hostname"), input::KIB)
                .unwrap_or_default()
                .trim()
                .to_owned(),
            group: format!("{}/{id}", pod_cgroup(&pod, &self.0.options.cgroup)),
            userxattr: images.userxattr(),
            users: IdMap::of(&state::namespaces(&pod)).map_err(|error| RuntimeError::Invalid(error.to_string()))?,
            config,
        };
        let log_dir = pod.log_directory.clone();
        let status = v1::ContainerStatus {
            id: id.to_owned(),
            created_at: state::now(),
            // Report the image by name, although the kubelet requested it by ID.
            image: Some(v1::ImageSpec {
                image: image
                    .names
                    .first()
                    .cloned()
                    .unwrap_or_else(|| spec_of_image.image.clone()),
                ..spec_of_image
            }),
            image_ref: image.digests.first().cloned().unwrap_or_else(|| image.id.to_string()),
            image_id: image.id.to_string(),
            log_path: log_path(&log_dir, &parts.config.log_path),
            ..Default::default()
        };
        let (dirs, runtime, sandbox) = (dirs.clone(), self.clone(), sandbox.clone());
        blocking(move || runtime.write_container(&dirs, &sandbox, parts, status)).await
    }

    /// Returns a container's namespaces: those of the sandbox to join, and new ones.
    fn namespaces_for(&self, sandbox: &Sandbox, config: &v1::ContainerConfig) -> Result<Namespaces, RuntimeError> {
        let text = |path: PathBuf| path.to_string_lossy().into_owned();
        let of_pod = crate::namespaces::KINDS.iter().filter_map(|(kind, ..)| {
            let file = sandbox.dirs.namespace(kind);
            file.exists().then(|| (*kind, Some(text(file))))
        });
        let mut list: Vec<_> = of_pod.collect();
        list.push(("mount", None));
        if self.0.cgroups.unified() && !spec::security(config).privileged {
            list.push(("cgroup", None));
        }
        let options = process_namespace(config);
        let of = |pid: i32| ("pid", Some(format!("/proc/{pid}/ns/pid")));
        match options.pid() {
            v1::NamespaceMode::Node => {}
            v1::NamespaceMode::Container => list.push(("pid", None)),
            v1::NamespaceMode::Pod => {
                if sandbox.pause.lock().is_none() {
                    let what = "sandbox has no shared PID namespace";
                    return Err(RuntimeError::Invalid(what.to_owned()));
                }
                list.push(("pid", Some(text(sandbox.dirs.namespace("pid")))));
            }
            v1::NamespaceMode::Target => {
                let target = self.container(&options.target_id)?;
                if target.sandbox.id != sandbox.id {
                    let what = format!("target container {} is in another sandbox", target.id);
                    return Err(RuntimeError::Invalid(what));
                }
                let ended = || RuntimeError::Failed(format!("target container {} is not running", target.id));
                list.push(of(target.pid().ok_or_else(ended)?));
            }
        }
        Ok(Namespaces { list })
    }

    fn write_container(
        &self,
        dirs: &ContainerDirs,
        sandbox: &Sandbox,
        mut parts: ContainerInputs,
        mut status: v1::ContainerStatus,
    ) -> Result<ContainerRecord, RuntimeError> {
        cdi::request_annotated(&mut parts.config);
        if nvidia::gives_gpus(&sandbox.record.lock().handler, &parts.config) {
            nvidia::request_devices(&mut parts.config, &parts.image.env);
        }
        let edits = cdi::inject(&mut parts.config, &cdi::FOLDERS.map(PathBuf::from));
        let edits = edits.map_err(|error| RuntimeError::Invalid(error.to_string()))?;
        let config = &parts.config;
        let invalid = |error: spec::SpecError| RuntimeError::Invalid(error.to_string());
        let mut security = spec::security(config);
        spec::profiles::normalize(&mut security).map_err(invalid)?;
        let unavailable = |error: apparmor::ProfileError| RuntimeError::Invalid(error.to_string());
        let apparmor_profile = self.0.host.apparmor.profile(&security).map_err(unavailable)?;
        if let Some(name) = apparmor_profile {
            apparmor::ensure_loaded(name).map_err(unavailable)?;
        }
        let mut record = ContainerRecord {
            sandbox: sandbox.id.clone(),
            terminal: config.tty,
            stdin: config.stdin,
            stdin_once: config.stdin_once,
            stop_signal: stop_signal(config, &parts.image),
            group: parts.group.clone(),
            layers: parts.layers.clone(),
            shared_processes: process_namespace(config).pid() != v1::NamespaceMode::Container,
            images: parts.images.clone(),
            ..Default::default()
        };
        let prepared = fs::create_dir_all(&dirs.persistent).and_then(|()| records::write(&dirs.record(), &record));
        prepared.map_err(error_context("failed to write the container record"))?;
        let root = parts.root();
        let users = parts.users.as_ref().map(|_| sandbox.dirs.namespace("user"));
        mount_root(dirs, &parts.layers, parts.userxattr, users.as_deref(), root)
            .map_err(error_context("failed to mount the container rootfs"))?;

        let rootfs = dirs.rootfs();
        let read = |path: &str| mounts::read_in(&rootfs, path).map(Option::unwrap_or_default);
        let accounts = read("/etc/passwd").and_then(|passwd| Ok((passwd, read("/etc/group")?)));
        let (passwd, group) =
            accounts.map_err(error_context("failed to read /etc/passwd or /etc/group of the image"))?;
        let accounts = Accounts {
            passwd: &passwd,
            group: &group,
        };
        let mut identity = identity(&security, &parts.image.user, accounts).map_err(invalid)?;
        let nesting = self.0.host.nesting.as_ref();
        if let Some(nesting) = nesting.filter(|_| users.is_none()) {
            let checked = nesting.check(&identity, &security.supplemental_groups);
            checked.map_err(RuntimeError::Invalid)?;
        }
        let binds = binds(dirs, sandbox, &parts, users.as_deref())?;
        let implicit = binds.len() - config.mounts.len();
        let binds =
            resolve_targets(&rootfs, binds, implicit).map_err(|error| RuntimeError::Invalid(error.to_string()))?;
        let view = View {
            rootfs: &rootfs,
            binds: &binds,
        };
        view.create_targets(root)
            .map_err(error_context("failed to create a mount point in the rootfs"))?;
        // The IDs come from the image, but runc looks up the home directory after mounting.
        if let Some(passwd) = view.read_mounted("/etc/passwd") {
            identity.home = Accounts {
                passwd: &passwd,
                group: "",
            }
            .home(identity.uid);
        }
        let (mut nodes, rules) = device_nodes(config, security.privileged)?;
        edits.set_ownership(&mut nodes, identity.uid, identity.gid);
        if users.is_none() {
            nodes = view
                .create_devices(nodes, nesting.is_none())
                .map_err(error_context("failed to create a device node"))?;
        }
        let cgroups = &self.0.cgroups;
        let (mut settings, device_program) = self.0.host.device_filter(cgroups, &parts.group, &rules);
        settings.extend(limits::settings(cgroups, &parts.group, &spec::resources(config)));
        let bounding = capabilities::bounding(
            security.capabilities.as_ref(),
            security.privileged,
            self.0.host.capabilities,
        );
        let bundle = spec::bundle(Input {
            config,
            image: &parts.image,
            identity: &identity,
            host: &self.0.host,
            apparmor_profile,
            hostname: &parts.hostname,
            rootfs: &rootfs,
            namespaces: parts.namespaces,
            binds: binds.clone(),
            v1_cgroups: v1_cgroups(cgroups, &parts.group),
            group: &parts.group,
            devices: &nodes,
            hooks: &edits.hooks,
            filters: filters(&security, bounding)?,
            settings,
            device_program,
            users: users.map(|namespace| PodUserNamespace {
                namespace: namespace.to_string_lossy().into_owned(),
                root_uid: root.0,
                root_gid: root.1,
                user: None,
            }),
        });
        let mut bundle = bundle.map_err(invalid)?;
        let engine = guest::engine(&sandbox.record.lock().handler);
        let settings = engine.map(|engine| GuestLaunch::new(engine.handler, &sandbox.config().annotations, config));
        bundle.launch.guest = settings.transpose().map_err(RuntimeError::Invalid)?;
        self.0.code_cache.supply(&mut bundle.launch, &rootfs, config);
        // The container could not create the directory itself on a read-only rootfs.
        view.create_dir(&bundle.launch.working_dir, root)
            .map_err(error_context("failed to create the working directory"))?;
        link_bundle(dirs)
            .and_then(|()| write_bundle(&dirs.persistent, &bundle))
            .map_err(error_context("failed to write the OCI bundle"))?;

        complete_status(&mut status, parts.config, &identity);
        record.status = Some(status);
        record.complete = true;
        records::write(&dirs.record(), &record).map_err(error_context("failed to write the container record"))?;
        Ok(record)
    }
}

/// Makes the bundle's files links into the run directory. They hold the container's environment, with the values of
/// Secrets, which must not reach a disk.
fn link_bundle(dirs: &ContainerDirs) -> io::Result<()> {
    use std::os::unix::fs::{OpenOptionsExt, symlink};
    for name in ["config.json", "launch"] {
        let file = std::path::absolute(dirs.run.join(name))?;
        fs::File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&file)?;
        symlink(file, dirs.persistent.join(name))?;
    }
    Ok(())
}

/// Writes the OCI bundle's `config.json` and the `launch` file.
pub(super) fn write_bundle(dir: &Path, bundle: &Bundle) -> io::Result<()> {
    fs::write(dir.join("config.json"), bundle.config.to_string())?;
    fs::write(dir.join("launch"), bundle.launch.encode_to_vec())
}

/// Updates the cgroup limits in the `launch` file of a container that has not started.
pub(super) fn change_settings(dir: &Path, settings: Vec<CgroupWrite>) -> io::Result<()> {
    let file = dir.join("launch");
    let mut launch = Launch::decode(input::read(&file, input::FILE_BYTES_MAX)?.as_slice()).map_err(io::Error::other)?;
    launch
        .settings
        .retain(|old| settings.iter().all(|new| new.path != old.path));
    launch.settings.extend(settings);
    fs::write(file, launch.encode_to_vec())
}

fn texts(paths: Vec<PathBuf>) -> Vec<String> {
    paths.iter().map(|path| path.to_string_lossy().into_owned()).collect()
}

fn log_path(dir: &str, path: &str) -> String {
    match dir.is_empty() || path.is_empty() {
        true => String::new(),
        false => Path::new(dir).join(path).to_string_lossy().into_owned(),
    }
}

fn image_defaults(image: &ImageConfiguration) -> ImageDefaults {
    let Some(config) = image.config() else {
        return ImageDefaults::default();
    };
    ImageDefaults {
        entrypoint: config.entrypoint().clone().unwrap_or_default(),
        cmd: config.cmd().clone().unwrap_or_default(),
        env: config.env().clone().unwrap_or_default(),
        working_dir: config.working_dir().clone().unwrap_or_default(),
        user: config.user().clone().unwrap_or_default(),
        stop_signal: config.stop_signal().clone().unwrap_or_default(),
        volumes: config.volumes().clone().unwrap_or_default(),
    }
}

fn complete_status(status: &mut v1::ContainerStatus, config: v1::ContainerConfig, identity: &Identity) {
    let resources = spec::resources(&config);
    status.metadata = config.metadata;
    status.labels = config.labels;
    status.annotations = config.annotations;
    status.mounts = config.mounts;
    status.stop_signal = config.stop_signal;
    status.resources = Some(v1::ContainerResources {
        linux: Some(resources),
        windows: None,
    });
    status.user = Some(v1::ContainerUser {
        linux: Some(v1::LinuxContainerUser {
            uid: identity.uid.into(),
            gid: identity.gid.into(),
            supplemental_groups: identity.groups.iter().map(|group| i64::from(*group)).collect(),
        }),
    });
}

/// Compiles a container's seccomp profile to BPF programs.
fn filters(security: &v1::LinuxContainerSecurityContext, bounding: u64) -> Result<Vec<Vec<u8>>, RuntimeError> {
    use v1::security_profile::ProfileType;
    let Some(asked) = security.seccomp.as_ref().filter(|_| !security.privileged) else {
        return Ok(Vec::new());
    };
    let compiled = match asked.profile_type() {
        ProfileType::Unconfined => return Ok(Vec::new()),
        ProfileType::RuntimeDefault => seccomp::runtime_default(bounding),
        ProfileType::Localhost => {
            let path = &asked.localhost_ref;
            let text = input::read_to_string(path, PROFILE_BYTES_MAX)
                .map_err(|error| RuntimeError::Invalid(format!("failed to read seccomp profile {path}: {error}")))?;
            seccomp::Profile::read(&text).and_then(|profile| seccomp::compile(&profile, bounding))
        }
    };
    compiled.map_err(|error| {
        RuntimeError::Invalid(format!(
            "failed to load seccomp profile {}: {error}",
            asked.localhost_ref
        ))
    })
}

/// Returns the container's cgroup v1 directories, each with its name under `/sys/fs/cgroup` in the container.
pub(super) fn v1_cgroups(cgroups: &Hierarchies, group: &str) -> Vec<(String, String)> {
    let Hierarchies::Legacy(all) = cgroups else {
        return Vec::new();
    };
    let mut dirs = Vec::new();
    for tree in all {
        let mut names = tree.controllers.clone();
        names.retain(|name| V1_CONTROLLERS.contains(&name.as_str()));
        // Programs look for both `cpu` and `cpu,cpuacct`.
        if names.len() > 1 {
            names.push(names.join(","));
        }
        let dir = tree.mount.join(group.trim_start_matches('/'));
        dirs.extend(names.into_iter().map(|name| (name, dir.to_string_lossy().into_owned())));
    }
    dirs
}

/// Returns a container's bind mounts: the pod's shared files, image volumes and the requested mounts. `users` is the
/// pod's user namespace file, if any.
fn binds(
    dirs: &ContainerDirs,
    sandbox: &Sandbox,
    parts: &ContainerInputs,
    users: Option<&Path>,
) -> Result<Vec<Bind>, RuntimeError> {
    let text = |path: PathBuf| path.to_string_lossy().into_owned();
    let security = parts
        .config
        .linux
        .as_ref()
        .and_then(|linux| linux.security_context.as_ref());
    let mut binds: Vec<Bind> = ["hosts", "hostname", "resolv.conf"]
        .iter()
        .map(|name| Bind {
            mapped: users.is_some(),
            readonly: security.is_some_and(|security| security.readonly_rootfs),
            ..Bind::new(text(sandbox.dirs.persistent.join(name)), format!("/etc/{name}"))
        })
        .collect();
    let shm = sandbox.dirs.shm();
    let shm = if shm.exists() { text(shm) } else { "/dev/shm".to_owned() };
    binds.push(Bind::new(shm, "/dev/shm"));

    let mounted = parts.config.mounts.iter().map(|mount| mount.container_path.as_str());
    for (number, target) in image_volumes::targets(&parts.image.volumes, mounted)
        .into_iter()
        .enumerate()
    {
        let source = dirs.volumes().join(number.to_string());
        image_volumes::create(&dirs.rootfs(), &target, &source, parts.root())
            .map_err(error_context(format!("failed to create the image's VOLUME {target}")))?;
        binds.push(Bind {
            executable: true,
            ..Bind::new(text(source), target)
        });
    }

    let mut images = parts.images.iter().enumerate();
    for mount in &parts.config.mounts {
        let image = if mount.image.is_some() { images.next() } else { None };
        let source = match image {
            Some((number, volume)) => {
                let at = dirs.images().join(number.to_string());
                let overlay = Overlay {
                    layers: &volume.layers,
                    upper: None,
                    userxattr: parts.userxattr,
                };
                let mounted = overlay.mount_by(users, &at, &dirs.run.join("names"));
                mounted.map_err(error_context(format!(
                    "failed to mount image volume at {}",
                    mount.container_path
                )))?;
                let inside = mounts::resolve_in(&at, &format!("/{}", mount.image_sub_path));
                text(inside.map_err(error_context(format!(
                    "failed to resolve subPath {:?} in image volume",
                    mount.image_sub_path
                )))?)
            }
            None => host_path::resolve(mount, &sandbox.dirs)?,
        };
        let mapped =
            is_mapped(mount, parts.users.as_ref()).map_err(|error| RuntimeError::Invalid(error.to_string()))?;
        binds.push(Bind {
            // Scripts in ConfigMaps and emptyDirs must run on a host that mounts `/var` with `noexec`.
            executable: mount.readonly || is_same_filesystem(Path::new(&source), &dirs.persistent),
            source,
            target: mount.container_path.clone(),
            readonly: mount.readonly || mount.image.is_some(),
            recursive_readonly: mount.recursive_read_only,
            propagation: mount.propagation(),
            mapped: mapped && image.is_none(),
        });
    }
    Ok(binds)
}

fn is_same_filesystem(one: &Path, other: &Path) -> bool {
    matches!((fs::metadata(one), fs::metadata(other)), (Ok(one), Ok(other)) if one.dev() == other.dev())
}

/// Returns a container's device nodes and device cgroup rules.
fn device_nodes(config: &v1::ContainerConfig, privileged: bool) -> Result<(Vec<DeviceNode>, Vec<Rule>), RuntimeError> {
    let mut nodes: Vec<DeviceNode> = Vec::new();
    let mut rules = devices::DEFAULT.to_vec();
    for device in &config.devices {
        let mut found = Vec::new();
        let access = Access::read(&device.permissions);
        gather_devices(
            Path::new(&device.host_path),
            Path::new(&device.container_path),
            access,
            &mut found,
        );
        // A privileged container gets whichever devices the host has.
        if found.is_empty() && !privileged {
            return Err(RuntimeError::Invalid(format!(
                "{} is not a device on this node",
                device.host_path
            )));
        }
        rules.extend(found.iter().map(|node| node.rule));
        // Several allocations may share a device, such as a GPU's control node.
        found.retain(|new| nodes.iter().all(|node| node.path != new.path));
        nodes.extend(found);
    }
    if privileged {
        gather_devices(Path::new("/dev"), Path::new("/dev"), Access::ALL, &mut nodes);
        rules = vec![devices::EVERYTHING];
    }
    Ok((nodes, rules))
}

/// Collects a device node, or all device nodes under a directory.
fn gather_devices(host: &Path, container: &Path, access: Access, nodes: &mut Vec<DeviceNode>) {
    let Ok(found) = fs::metadata(host) else {
        return;
    };
    let kind = found.file_type();
    if kind.is_dir() {
        for entry in fs::read_dir(host).into_iter().flatten().flatten() {
            let name = entry.file_name();
            let skip = name.to_str().is_none_or(|name| NOT_FOR_CONTAINERS.contains(&name));
            // Skip symlinks: their targets are collected under their own names.
            if !skip && entry.file_type().is_ok_and(|kind| !kind.is_symlink()) {
                gather_devices(&entry.path(), &container.join(name), access, nodes);
            }
        }
    } else if kind.is_block_device() || kind.is_char_device() {
        let path = container.to_string_lossy().into_owned();
        // Each container gets its own instance of these.
        if ["/dev/ptmx", "/dev/console"].contains(&path.as_str()) || nodes.iter().any(|node| node.path == path) {
            return;
        }
        nodes.push(DeviceNode {
            source: host.to_string_lossy().into_owned(),
            path,
            rule: Rule {
                kind: if kind.is_block_device() {
                    Kind::Block
                } else {
                    Kind::Character
                },
                major: Some(rustix::fs::major(found.rdev())),
                minor: Some(rustix::fs::minor(found.rdev())),
                access,
            },
            mode: found.mode() & 0o7777,
            uid: found.uid(),
            gid: found.gid(),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroup::Hierarchy;

    #[test]
    fn only_existing_v1_cgroups_are_mounted() {
        let tree = |names: &str| Hierarchy {
            controllers: names.split(',').map(str::to_owned).collect(),
            mount: names.into(),
        };
        let cgroups = Hierarchies::Legacy(vec![tree("cpu,cpuacct"), tree("rdma"), tree("name=systemd")]);
        let names: Vec<String> = v1_cgroups(&cgroups, "/g").into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["cpu", "cpuacct", "cpu,cpuacct"]);
    }

    #[test]
    fn device_may_be_requested_twice() {
        let device = v1::Device {
            host_path: "/dev/null".to_owned(),
            container_path: "/dev/twice".to_owned(),
            ..Default::default()
        };
        let config = v1::ContainerConfig {
            devices: vec![device; 2],
            ..Default::default()
        };
        assert_eq!(device_nodes(&config, false).expect("devices").0.len(), 1);
    }

    #[test]
    fn missing_device_stops_only_unprivileged_containers() {
        let config = v1::ContainerConfig {
            devices: vec![v1::Device {
                host_path: "/nowhere".to_owned(),
                ..Default::default()
            }],
            ..Default::default()
        };
        assert!(device_nodes(&config, false).is_err());
        assert!(device_nodes(&config, true).is_ok());
    }
}
