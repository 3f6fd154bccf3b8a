//! The processes of the pods that use a volume's device. They are found without a kubelet.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use foundation::input;
use foundation::mountinfo::{self, Mount};
use rustix::fs::{major, minor};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// The UIDs of some pods.
pub struct Users(BTreeSet<String>);

impl Users {
    /// Returns the pods to which one of these devices is published below `top`. It touches none of their file systems.
    pub fn of<'a>(devices: impl IntoIterator<Item = &'a Path>, top: &Path) -> io::Result<Self> {
        let mut mounts = mountinfo::read()?;
        mounts.retain(|mount| mount.point.starts_with(top));
        let mut pods = BTreeSet::new();
        for device in devices {
            // It may have been closed just now.
            let Ok(number) = device.metadata().map(|file| file.rdev()) else {
                continue;
            };
            let is_of_device = |mount: &&Mount| {
                mount.device == (major(number), minor(number)) || mount.root.file_name() == device.file_name()
            };
            let of_device = mounts.iter().filter(is_of_device);
            pods.extend(of_device.filter_map(|mount| pod_of(&mount.point)).map(str::to_owned));
        }
        Ok(Self(pods))
    }

    /// Returns whether the pod with this UID is one of them.
    pub fn contains(&self, uid: &str) -> bool {
        self.0.contains(uid)
    }

    /// Sends a signal to all processes of the pods.
    pub fn signal(&self, signal: Signal) {
        for pid in self.processes() {
            // The pid may have been given to another process before it was opened.
            if let Ok(process) = pidfd_open(pid, PidfdFlags::empty())
                && self.own(pid)
            {
                let _ = pidfd_send_signal(process, signal);
            }
        }
    }

    /// Returns whether the pods have no process left.
    pub fn have_exited(&self) -> bool {
        self.processes().is_empty()
    }

    fn processes(&self) -> Vec<Pid> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
        pids.filter(|pid| self.own(*pid) && !is_zombie(*pid)).collect()
    }

    fn own(&self, pid: Pid) -> bool {
        let cgroups = input::read_to_string(format!("/proc/{}/cgroup", pid.as_raw_pid()), input::MIB);
        cgroups.is_ok_and(|cgroups| self.0.iter().any(|uid| is_in_pod(&cgroups, uid)))
    }
}

/// Returns the UID of the pod to which a file system or a device node is published at `point`.
fn pod_of(point: &Path) -> Option<&str> {
    match point.to_str()?.split('/').collect::<Vec<_>>()[..] {
        [.., "pods", uid, "volumes", _, _, "mount"] | [.., "volumeDevices", "publish", _, uid] => Some(uid),
        _ => None,
    }
}

/// A zombie has released its mounts, unless it has other threads.
fn is_zombie(pid: Pid) -> bool {
    let status = input::read_to_string(format!("/proc/{}/status", pid.as_raw_pid()), input::MIB);
    status.is_ok_and(|status| status.contains("\nState:\tZ") && status.contains("\nThreads:\t1\n"))
}

/// Knows the cgroup names of both cgroup drivers.
fn is_in_pod(cgroups: &str, uid: &str) -> bool {
    let (plain, slice) = (format!("pod{uid}"), format!("-pod{}.slice", uid.replace('-', "_")));
    let mut names = cgroups.split(['/', '\n']);
    cgroups.contains("kubepods") && names.any(|name| name == plain || name.ends_with(&slice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_published_paths_name_a_pod() {
        let pod = |point: &'static str| pod_of(Path::new(point));
        assert_eq!(pod("/k/pods/a-1/volumes/kubernetes.io~csi/pvc/mount"), Some("a-1"));
        assert_eq!(
            pod("/k/plugins/kubernetes.io/csi/volumeDevices/publish/pvc/a-1"),
            Some("a-1")
        );
        assert_eq!(
            pod("/k/plugins/kubernetes.io/csi/volume.engenho.io/hash/globalmount"),
            None
        );
    }

    #[test]
    fn only_the_pods_own_cgroups_match() {
        for cgroups in [
            "0::/kubepods/burstable/poda-1/c\n",
            "0::/kubepods.slice/kubepods-poda_1.slice/c.scope\n",
        ] {
            assert!(is_in_pod(cgroups, "a-1") && !is_in_pod(cgroups, "a"), "{cgroups}");
        }
        assert!(!is_in_pod("0::/system.slice/poda-1\n", "a-1"));
    }
}
