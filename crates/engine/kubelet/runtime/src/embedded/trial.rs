//! A trial start of a container, which shows whether this host can start any.
//!
//! The trial takes the steps of a pod's start, except for its network, and needs no image. Its program is a text file:
//! the kernel rejects that format only after every other step and permission check has passed.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use engenho_cri::v1;
use foundation::sync::try_blocking;
use futures_util::future::BoxFuture;
use tokio::time::timeout;

use super::containers::mount_root;
use super::create::{v1_cgroups, write_bundle};
use super::sandboxes::{RESPONSE_TIMEOUT, clear_run_dir, default_sysctls, remove_dir};
use crate::cgroup::{Hierarchies, devices};
use crate::client::{Connection, Executable};
use crate::layout::{ContainerDirs, SandboxDirs};
use crate::protocol::{Request, Response, Start};
use crate::spec::process::ImageDefaults;
use crate::spec::users::{Accounts, identity};
use crate::spec::{self, Input, Namespaces};
use crate::{host, mounts, namespaces};

/// Name of the runtime's own trial, for its directories and its cgroup.
pub(super) const NAME: &str = "engenho-trial";
const PROGRAM: &str = "program";
const NAMESPACES: [&str; 3] = ["network", "ipc", "uts"];

/// The reason why no container can start on this host.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}: {remedy}")]
pub struct HostFault {
    /// The step that failed, with its error.
    pub cause: String,
    /// The way out.
    pub remedy: String,
}

/// The place of a trial. It adds an entry called `name` to each directory, or to its nearest existing ancestor.
#[derive(Clone)]
pub(super) struct Trial {
    pub(super) name: String,
    /// The directory of writable layers.
    pub(super) dir: PathBuf,
    pub(super) images_dir: PathBuf,
    pub(super) run_dir: PathBuf,
    /// The parent of the container's cgroup, without a trailing slash.
    pub(super) cgroup: String,
    /// The `cgroup.procs` files of the shim.
    pub(super) shim_cgroups: Vec<PathBuf>,
    pub(super) userxattr: bool,
}

/// Starts a trial container as the embedded runtime does before it reports ready, and removes it. The arguments are
/// those of [`EmbeddedOptions`](super::EmbeddedOptions). The directories need not exist, and may be in use.
pub fn try_container(
    dir: &Path,
    images_dir: &Path,
    run_dir: &Path,
    executable: &Path,
) -> BoxFuture<'static, Result<(), HostFault>> {
    let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let trial = Trial {
        name: format!("{NAME}-{}", std::process::id()),
        dir: absolute(dir),
        images_dir: absolute(images_dir),
        run_dir: absolute(run_dir),
        cgroup: String::new(),
        shim_cgroups: Vec::new(),
        userxattr: !namespaces::has_all_groups(),
    };
    let executable = Executable::new(executable.to_owned());
    Box::pin(async move { trial.run(&executable).await })
}

impl Trial {
    /// Runs the trial. It also removes the remains of an interrupted one.
    pub(super) async fn run(&self, executable: &Executable) -> Result<(), HostFault> {
        self.clear().await;
        let outcome = self.start(executable).await;
        self.clear().await;
        outcome
    }

    fn scratch(&self, dir: &Path) -> PathBuf {
        existing(dir).join(&self.name)
    }

    fn group(&self) -> String {
        format!("{}/{}", self.cgroup, self.name)
    }

    async fn start(&self, executable: &Executable) -> Result<(), HostFault> {
        let trial = self.clone();
        let (run, start) = try_blocking(move || trial.prepare(), |error| refused("run a trial", &error)).await?;
        let started = executable.start(&run, &self.shim_cgroups).await;
        started.map_err(|error| refused("start a pod shim", &error))?;
        let request = Request::Start(start);
        let asking = async { Connection::request(&run, &request, &[]).await?.answer().await };
        let answer = timeout(RESPONSE_TIMEOUT, asking).await;
        match answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(Response::Failed(failure)) if failure.is_exec_format => Ok(()),
            Ok(Response::Failed(failure)) if failure.code == 126 => Err(HostFault {
                cause: format!("failed to execute a program in a container: {}", failure.message),
                remedy: format!(
                    "allow programs to run from {} and {}, in their mount options and in the host's security policy",
                    self.images_dir.display(),
                    self.dir.display()
                ),
            }),
            Ok(Response::Failed(failure)) => Err(refused("start a container", &failure.message)),
            // A handler in binfmt_misc took the program.
            Ok(_) => Ok(()),
            Err(error) => Err(refused("communicate with a pod shim", &error)),
        }
    }

    /// Creates the rootfs, the namespaces and the bundle. Returns the shim's directory, and the request for it.
    fn prepare(&self) -> Result<(PathBuf, Start), HostFault> {
        let dirs = ContainerDirs {
            persistent: self.scratch(&self.dir),
            run: self.scratch(&self.run_dir),
        };
        let pod = SandboxDirs {
            persistent: dirs.persistent.clone(),
            run: dirs.run.clone(),
        };
        let layer = self.scratch(&self.images_dir).join("layer");
        fs::create_dir_all(&layer)
            .and_then(|()| fs::write(layer.join(PROGRAM), "not a program\n"))
            .and_then(|()| fs::set_permissions(layer.join(PROGRAM), fs::Permissions::from_mode(0o755)))
            .map_err(|error| self.storage_fault("unpack an image", &error, &[&self.images_dir]))?;
        fs::create_dir_all(&dirs.run).map_err(|error| self.run_dir_fault(&error))?;
        let layers = [layer.to_string_lossy().into_owned()];
        // overlayfs mounts read-only if it cannot use its work directory.
        mount_root(&dirs, &layers, self.userxattr, None, (0, 0))
            .and_then(|()| fs::write(dirs.rootfs().join("written"), "data"))
            .map_err(|error| {
                self.storage_fault("mount a container's rootfs", &error, &[&self.dir, &self.images_dir])
            })?;

        let files = NAMESPACES.map(|kind| (kind, pod.namespace(kind)));
        namespaces::create(files.to_vec(), NAME.to_owned(), None).map_err(|error| match error.kind() {
            io::ErrorKind::StorageFull => HostFault {
                cause: "failed to create a pod's namespaces, because the kernel's limit is reached".to_owned(),
                remedy: "raise the sysctls user.max_*_namespaces".to_owned(),
            },
            _ => refused("create a pod's namespaces", &error),
        })?;
        let set = || namespaces::set_sysctls(default_sysctls(false), None);
        namespaces::enter(&[pod.namespace("network")], set).map_err(|error| refused("set up a pod", &error))?;

        let joined = files.map(|(kind, file)| (kind, Some(file.to_string_lossy().into_owned())));
        let bundle = self.bundle(&dirs.rootfs(), joined.to_vec())?;
        write_bundle(&dirs.run, &bundle).map_err(|error| self.run_dir_fault(&error))?;
        let start = Start {
            container: NAME.to_owned(),
            bundle: dirs.run.clone(),
            state: pod.state(),
            exit: dirs.run.join("exit"),
            log: None,
            log_limits: None,
            terminal: false,
            stdin: false,
            stdin_once: false,
            leftovers: None,
            oom_events: None,
            pause: false,
        };
        Ok((dirs.run, start))
    }

    /// Returns the bundle of an unprivileged container without limits.
    fn bundle(&self, rootfs: &Path, mut list: Vec<(&'static str, Option<String>)>) -> Result<spec::Bundle, HostFault> {
        let cgroups = Hierarchies::detect().map_err(|error| refused("detect cgroups", &error))?;
        list.extend([("mount", None), ("pid", None)]);
        list.extend(cgroups.unified().then_some(("cgroup", None)));
        let config = v1::ContainerConfig {
            command: vec![format!("/{PROGRAM}")],
            ..Default::default()
        };
        let (group, accounts) = (self.group(), Accounts { passwd: "", group: "" });
        let host = host::limits();
        let (settings, device_program) = host.device_filter(&cgroups, &group, &devices::DEFAULT);
        let bundle = identity(&spec::security(&config), "", accounts).and_then(|identity| {
            spec::bundle(Input {
                config: &config,
                image: &ImageDefaults::default(),
                identity: &identity,
                host: &host,
                apparmor_profile: None,
                hostname: NAME,
                rootfs,
                namespaces: Namespaces { list },
                binds: Vec::new(),
                v1_cgroups: v1_cgroups(&cgroups, &group),
                group: &group,
                devices: &[],
                hooks: &[],
                filters: Vec::new(),
                settings,
                device_program,
                users: None,
            })
        });
        bundle.map_err(|error| refused("configure a container", &error))
    }

    /// Ends the shim, and removes the cgroup, the mounts and the files.
    async fn clear(&self) {
        let run = self.scratch(&self.run_dir);
        let end = async {
            let mut connection = Connection::request(&run, &Request::End, &[]).await?;
            while connection.next().await?.is_some() {}
            io::Result::Ok(())
        };
        // An error means that there is no shim.
        let _ = timeout(RESPONSE_TIMEOUT, end).await;
        let trial = self.clone();
        let remove = move || {
            let group = Hierarchies::detect().and_then(|cgroups| cgroups.remove(&trial.group()));
            let files = [&trial.dir, &trial.images_dir].map(|dir| trial.scratch(dir));
            let removed = clear_run_dir(&run).and_then(|()| files.iter().try_for_each(|dir| remove_dir(dir)));
            group.and(removed)
        };
        if let Err(error) = try_blocking(remove, |error| io::Error::other(error.to_string())).await {
            tracing::debug!(%error, "failed to remove the trial container");
        }
    }

    fn storage_fault(&self, step: &str, error: &io::Error, dirs: &[&Path]) -> HostFault {
        let place = |dir: &&Path| match mounts::containing(existing(dir)).ok().flatten() {
            Some(mount) if mount.fs_type == "overlay" => format!("{} is on overlayfs", dir.display()),
            Some(mount) => format!("{} is on {}", dir.display(), mount.fs_type),
            None => dir.display().to_string(),
        };
        let places = Vec::from_iter(dirs.iter().map(place)).join(", and ");
        let remedy = disk_remedy(error).map_or_else(
            || {
                format!(
                    "mount ext4, XFS, Btrfs or ZFS 2.2 at {} and {} and restart engenho, or give a new member a \
                     --data-dir on one of those (in a container, on a volume)",
                    self.dir.display(),
                    self.images_dir.display()
                )
            },
            str::to_owned,
        );
        HostFault {
            cause: format!("failed to {step}: {error}; {places}"),
            remedy,
        }
    }

    fn run_dir_fault(&self, error: &io::Error) -> HostFault {
        HostFault {
            cause: format!("failed to write to {}: {error}", self.run_dir.display()),
            remedy: disk_remedy(error).unwrap_or("make it writable for root").to_owned(),
        }
    }
}

fn existing(dir: &Path) -> &Path {
    dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(dir)
}

/// Returns the remedy for an error that is no matter of the file system's type.
fn disk_remedy(error: &io::Error) -> Option<&'static str> {
    match error.raw_os_error()? {
        libc::ENOSPC | libc::EDQUOT => Some("free some space there"),
        libc::EROFS => Some("check the kernel log for disk errors, and mount the file system read-write"),
        libc::EIO | libc::EUCLEAN => Some("check the disk and the kernel log"),
        libc::EMFILE | libc::ENFILE | libc::ENOMEM => Some("check the host's free memory and its limits of open files"),
        _ => None,
    }
}

/// Describes a failure of a step that does not depend on the disk.
fn refused(step: &str, error: &dyn std::fmt::Display) -> HostFault {
    let remedy = match namespaces::has_all_groups() {
        true => {
            "check the kernel log, the limits of processes and memory, and that engenho may create cgroups, \
             namespaces and mounts (in a container, a privileged one)"
        }
        false => {
            "engenho runs in a user namespace, as in an unprivileged container: allow nesting (`nesting=1` in Proxmox, \
             `security.nesting=true` in Incus), or use a virtual machine, or --runtime none"
        }
    };
    HostFault {
        cause: format!("failed to {step}: {error}"),
        remedy: remedy.to_owned(),
    }
}
