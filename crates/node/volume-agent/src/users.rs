//! Termination of the pods that use volumes, at a shutdown without a kubelet.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use foundation::mountinfo::{self, Mount};
use foundation::{Wait, input};
use rustix::fs::{major, minor};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// Each signal, and the time that the processes get after it.
const SIGNALS: [(Signal, Duration); 2] = [
    (Signal::TERM, Duration::from_secs(20)),
    (Signal::KILL, Duration::from_secs(5)),
];

/// Ends the processes of the kubelet's pods that have one of these devices.
pub(crate) async fn terminate(devices: &[&Path], kubelet: &Path) -> Result<()> {
    let (kubelet, mounts) = (kubelet.canonicalize()?, mountinfo::read()?);
    let mut pods = BTreeSet::new();
    for device in devices {
        let number = device.metadata()?.rdev();
        let is_of_device = |mount: &&Mount| {
            mount.device == (major(number), minor(number)) || mount.root.file_name() == device.file_name()
        };
        let of_device = mounts.iter().filter(is_of_device);
        pods.extend(of_device.filter_map(|mount| pod_of(&mount.point, &kubelet)));
    }
    for (signal, grace) in SIGNALS {
        for pid in processes(&pods) {
            // The pid may have been given to another process before it was opened.
            if let Ok(process) = pidfd_open(pid, PidfdFlags::empty())
                && belongs(pid, &pods)
            {
                let _ = pidfd_send_signal(process, signal);
            }
        }
        let wait = Wait::new("the exit of pods", grace).every(Duration::from_millis(100));
        if wait.until_true(|| processes(&pods).is_empty()).await.is_ok() {
            break;
        }
    }
    Ok(())
}

/// Returns the UID of the pod to which a file system or a device node is published at `point`.
fn pod_of<'a>(point: &'a Path, kubelet: &Path) -> Option<&'a str> {
    let below = point.strip_prefix(kubelet).ok()?.to_str()?;
    match below.split('/').collect::<Vec<_>>()[..] {
        ["pods", uid, "volumes", ..] | ["plugins", .., "volumeDevices", "publish", _, uid] => Some(uid),
        _ => None,
    }
}

fn processes(pods: &BTreeSet<&str>) -> Vec<Pid> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    pids.filter(|pid| belongs(*pid, pods) && !is_zombie(*pid)).collect()
}

/// A zombie has released its mounts, unless it has other threads.
fn is_zombie(pid: Pid) -> bool {
    let status = input::read_to_string(format!("/proc/{}/status", pid.as_raw_pid()), input::MIB);
    status.is_ok_and(|status| status.contains("\nState:\tZ") && status.contains("\nThreads:\t1\n"))
}

fn belongs(pid: Pid, pods: &BTreeSet<&str>) -> bool {
    let cgroups = input::read_to_string(format!("/proc/{}/cgroup", pid.as_raw_pid()), input::MIB);
    cgroups.is_ok_and(|cgroups| pods.iter().any(|uid| is_in_pod(&cgroups, uid)))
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
        let pod = |point: &'static str| pod_of(Path::new(point), Path::new("/k"));
        assert_eq!(pod("/k/pods/a-1/volumes/kubernetes.io~csi/pvc/mount"), Some("a-1"));
        assert_eq!(
            pod("/k/plugins/kubernetes.io/csi/volumeDevices/publish/pvc/a-1"),
            Some("a-1")
        );
        assert_eq!(
            pod("/k/plugins/kubernetes.io/csi/volume.engenho.io/hash/globalmount"),
            None
        );
        assert_eq!(pod("/other/pods/a-1/volumes/kubernetes.io~csi/pvc/mount"), None);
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
