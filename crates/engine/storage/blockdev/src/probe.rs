//! The check of a host's prerequisites for block devices.

use std::io::{self, ErrorKind};

use crate::{fuse, loop_device};

/// The first release with `LOOP_CONFIGURE`.
const KERNEL_MIN: (u32, u32) = (5, 8);

/// A prerequisite that this host does not meet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lack {
    pub problem: String,
    pub advice: &'static str,
    /// Whether no device can be attached.
    pub is_fatal: bool,
}

/// Returns the prerequisites that this process lacks. The kernel may load the `fuse` and `loop` modules for it.
pub fn probe() -> Vec<Lack> {
    let mut lacks = Vec::new();
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    let mut numbers = release.split(['.', '-']).map_while(|part| part.parse::<u32>().ok());
    if numbers
        .next()
        .zip(numbers.next())
        .is_some_and(|version| version < KERNEL_MIN)
    {
        lacks.push(Lack {
            problem: format!("Linux {release} is too old for volumes"),
            advice: "use Linux 5.8 or newer",
            is_fatal: true,
        });
    }
    // Even with loop devices passed in, the kernel mounts no disk file system there.
    let uid_map = std::fs::read_to_string("/proc/self/uid_map");
    if uid_map.is_ok_and(|map| !map.split_whitespace().eq(["0", "0", "4294967295"])) {
        lacks.push(Lack {
            problem: "volumes cannot be mounted in a user namespace, such as an unprivileged container".to_owned(),
            advice: "use the StorageClass local-path, or a virtual machine",
            is_fatal: true,
        });
    }
    let mut require = |result: io::Result<()>, advice| {
        lacks.extend(result.err().map(|error| Lack {
            problem: format!("failed to use {error}"),
            advice: match error.kind() {
                ErrorKind::PermissionDenied => "run engenho as root, and make its container privileged if it has one",
                _ => advice,
            },
            is_fatal: true,
        }));
    };
    require(fuse::mount().map(drop), "run `modprobe fuse`");
    require(loop_device::control().map(drop), "run `modprobe loop`");
    require(loop_device::list().map(drop), "mount sysfs on /sys");
    if rustix::process::is_io_flusher().is_err() {
        lacks.push(Lack {
            problem: "PR_SET_IO_FLUSHER is not permitted, so volumes can stall when memory is short".to_owned(),
            advice: "run engenho with CAP_SYS_RESOURCE",
            is_fatal: false,
        });
    }
    lacks
}
