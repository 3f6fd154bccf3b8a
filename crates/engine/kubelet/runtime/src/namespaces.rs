//! Namespaces of pods. Files hold them, so no process has to: they outlive the runtime and the shim.

use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};

use crate::idmap::IdMap;
use crate::{mounts, os};

/// Kinds of namespaces that a pod has: the name in the runtime specification, the name below `/proc/self/ns`, the flag.
pub(crate) const KINDS: [(&str, &str, CloneFlags); 4] = [
    ("user", "user", CloneFlags::CLONE_NEWUSER),
    ("network", "net", CloneFlags::CLONE_NEWNET),
    ("ipc", "ipc", CloneFlags::CLONE_NEWIPC),
    ("uts", "uts", CloneFlags::CLONE_NEWUTS),
];

/// The directory in which Istio, Multus and Cilium look for the network namespaces of pods.
const NETNS_DIR: &str = "/var/run/netns";

/// How many ids of the machine a test takes, and from which one on.
const TEST_IDS: (u32, u32) = (65_536, 65_536);

/// Does something on a thread that nobody uses afterwards: what changes its namespaces changes no other's.
fn on_own_thread<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    let thread = std::thread::Builder::new().name("namespaces".to_owned()).spawn(work)?;
    thread
        .join()
        .unwrap_or_else(|_| Err(io::Error::other("a thread ended early")))
}

/// Makes namespaces and holds each with a file. `files` are kinds with their files, `users` is for the kind `user`.
pub(crate) fn create(files: Vec<(&'static str, PathBuf)>, hostname: String, users: Option<&IdMap>) -> io::Result<()> {
    if files.is_empty() {
        return Ok(());
    }
    let flags = KINDS.iter().filter(|(kind, ..)| has(&files, kind));
    let flags = flags.fold(CloneFlags::empty(), |all, (.., flag)| all | *flag);
    let Some(users) = users else {
        return on_own_thread(move || {
            unshare(flags)?;
            furnish(has(&files, "uts").then_some(hostname.as_str()), has(&files, "network"))?;
            hold(&files, Path::new("/proc/thread-self/ns"))
        });
    };
    // A thread of a process with others cannot get other users. So there is a process for that, as long as it takes.
    let idle = mapped_process(flags, users)?;
    hold(&files, &PathBuf::from(format!("/proc/{}/ns", idle.pid)))?;
    let entered = |kind: &&(&'static str, PathBuf)| ["uts", "network"].contains(&kind.0);
    let entered: Vec<PathBuf> = files.iter().filter(entered).map(|(_, file)| file.clone()).collect();
    let (name, network) = (has(&files, "uts").then_some(hostname), has(&files, "network"));
    enter(&entered, move || furnish(name.as_deref(), network))
}

fn has(files: &[(&'static str, PathBuf)], kind: &str) -> bool {
    files.iter().any(|(wanted, _)| *wanted == kind)
}

/// What new namespaces need of the calling thread, which is in them.
fn furnish(hostname: Option<&str>, network: bool) -> io::Result<()> {
    if let Some(hostname) = hostname {
        nix::unistd::sethostname(hostname)?;
    }
    if network {
        os::loopback_up()?;
    }
    Ok(())
}

/// Holds namespaces, which are named in `dir`, with files.
fn hold(files: &[(&'static str, PathBuf)], dir: &Path) -> io::Result<()> {
    for (kind, name, _) in KINDS {
        for (_, file) in files.iter().filter(|(wanted, _)| *wanted == kind) {
            hold_one(&dir.join(name), file)?;
        }
    }
    Ok(())
}

/// Holds the namespace for processes that a process is in with a file.
pub(crate) fn hold_processes(pid: i32, file: &Path) -> io::Result<()> {
    hold_one(&PathBuf::from(format!("/proc/{pid}/ns/pid")), file)
}

fn hold_one(namespace: &Path, file: &Path) -> io::Result<()> {
    fs::File::create(file)?;
    mount(Some(namespace), file, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    Ok(())
}

/// Returns the path of a sandbox's network namespace in [`NETNS_DIR`], named as containerd names it.
fn public_path(sandbox: &str) -> PathBuf {
    let parts = [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| sandbox.get(part).unwrap_or_default());
    Path::new(NETNS_DIR).join(format!("cni-{}", parts.join("-")))
}

/// Binds a sandbox's network namespace into [`NETNS_DIR`].
pub(crate) fn publish(sandbox: &str, namespace: &Path) -> io::Result<()> {
    fs::create_dir_all(NETNS_DIR)?;
    hold_one(namespace, &public_path(sandbox))
}

/// Returns the path that [`publish`] made. Sandboxes of older releases have none.
pub(crate) fn published(sandbox: &str) -> Option<PathBuf> {
    Some(public_path(sandbox)).filter(|path| path.exists())
}

/// Undoes [`publish`].
pub(crate) fn unpublish(sandbox: &str) -> io::Result<()> {
    let path = public_path(sandbox);
    mounts::unmount(&path)?;
    match fs::remove_file(&path) {
        // `ip netns add` can bind the directory over itself and so hide our mount, which then lasts until the next boot.
        Err(error) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ResourceBusy) => Err(error),
        _ => Ok(()),
    }
}

/// Returns whether this process's user namespace maps every group, as the initial one does.
pub(crate) fn has_all_groups() -> bool {
    let map = fs::read_to_string("/proc/self/gid_map");
    map.map_or(true, |map| map.split_whitespace().eq(["0", "0", "4294967295"]))
}

/// A process that does nothing, in new namespaces with other users.
fn mapped_process(flags: CloneFlags, users: &IdMap) -> io::Result<os::Idle> {
    let idle = os::Idle::start((flags | CloneFlags::CLONE_NEWUSER).bits())?;
    for (name, map) in ["uid_map", "gid_map"].iter().zip(users.files()) {
        let written = fs::write(format!("/proc/{}/{name}", idle.pid), &map);
        written.map_err(|error| {
            let what = format!("mapping the users of the pod by {:?}: {error}", map.trim_end());
            io::Error::new(error.kind(), what)
        })?;
    }
    Ok(idle)
}

/// Tries whether files of this directory can belong to the users of a namespace.
pub(crate) fn try_users(dir: &Path) -> io::Result<()> {
    let (first, length) = TEST_IDS;
    let idle = mapped_process(CloneFlags::empty(), &IdMap::range(first, length))?;
    let users = fs::File::open(format!("/proc/{}/ns/user", idle.pid))?;
    mounts::mapped(dir, users.as_fd()).map(drop)
}

/// Does something in the namespaces that these files hold.
pub(crate) fn enter<T: Send + 'static>(
    files: &[PathBuf],
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let opened = files.iter().map(fs::File::open).collect::<io::Result<Vec<_>>>()?;
    if opened.is_empty() {
        return work();
    }
    on_own_thread(move || {
        for namespace in opened {
            setns(namespace, CloneFlags::empty())?;
        }
        work()
    })
}

/// Sets parameters of the kernel for the calling thread's namespaces. Names have dots or slashes. Of a pod with users of its
/// own, only its `root` may set those that aren't of the network. The thread becomes that: nobody may use it afterwards.
pub(crate) fn set_parameters(parameters: Vec<(String, String)>, root: Option<u32>) -> io::Result<()> {
    let is_network = |(name, _): &(String, String)| parameter_namespace(name) == Some("network");
    let (network, others): (Vec<_>, Vec<_>) = parameters.into_iter().partition(is_network);
    write_parameters(network)?;
    if let Some(root) = root.filter(|_| !others.is_empty()) {
        rustix::thread::set_thread_res_uid(None, rustix::thread::Uid::from_raw(root), None)?;
    }
    write_parameters(others)
}

fn write_parameters(parameters: Vec<(String, String)>) -> io::Result<()> {
    for (name, value) in parameters {
        // A name with slashes may have dots that belong to it, as in `net/ipv4/conf/eth0.100/forwarding`.
        let path = if name.contains('/') {
            name.clone()
        } else {
            name.replace('.', "/")
        };
        let inside = Path::new(&path)
            .components()
            .all(|part| matches!(part, std::path::Component::Normal(_)));
        let set = match inside {
            true => fs::write(Path::new("/proc/sys").join(&path), &value),
            false => Err(io::ErrorKind::InvalidInput.into()),
        };
        set.map_err(|error| io::Error::new(error.kind(), format!("setting sysctl {name}={value}: {error}")))?;
    }
    Ok(())
}

/// Whether a parameter belongs to a namespace that pods have: `network` or `ipc`. Others would change the host.
pub(crate) fn parameter_namespace(name: &str) -> Option<&'static str> {
    let name = name.replace('/', ".");
    let ipc = ["kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue."];
    if name.starts_with("net.") {
        Some("network")
    } else if ipc.iter().any(|prefix| name.starts_with(prefix)) {
        Some("ipc")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_belong_to_namespaces_or_to_the_host() {
        for (name, expected) in [
            ("net.ipv4.ip_forward", Some("network")),
            ("net/ipv4/ip_forward", Some("network")),
            ("kernel.shm_rmid_forced", Some("ipc")),
            ("kernel.msgmax", Some("ipc")),
            ("fs.mqueue.msg_max", Some("ipc")),
            ("vm.swappiness", None),
            ("kernel.panic", None),
        ] {
            assert_eq!(parameter_namespace(name), expected, "{name}");
        }
        let outside = vec![("../../etc/passwd".to_owned(), String::new())];
        assert!(set_parameters(outside, None).is_err());
    }
}
