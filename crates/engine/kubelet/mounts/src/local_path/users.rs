//! Detection of the containers that use a directory, whichever kubelet started them.

use std::fs;
use std::path::Path;

use foundation::mountinfo::{self, Mount};

/// Returns a process in a container that mounts a directory of this machine, or something below it.
pub fn container_of(path: &Path) -> Option<u32> {
    let (path, host) = (path.canonicalize().ok()?, mountinfo::read().ok()?);
    find_process(&|mounts| container_mounts(&host, mounts, &path))
}

/// Returns whether the mount table `process` has a mount of the host's resolved `path`, or of something below it.
///
/// A process that sees the host's root, such as a service or a monitoring agent, inherits the host's mounts. These do
/// not count.
pub fn container_mounts(host: &[Mount], process: &[Mount], path: &Path) -> bool {
    let locate = |path: &Path| {
        let above = host.iter().filter(|mount| path.starts_with(&mount.point));
        let mount = above.max_by_key(|mount| &mount.point)?;
        Some((mount.device, mount.root.join(path.strip_prefix(&mount.point).ok()?)))
    };
    let host_root = locate(Path::new("/"));
    let views = Vec::from_iter(process.iter().filter(|mount| {
        host_root
            .as_ref()
            .is_some_and(|(device, root)| mount.device == *device && mount.root == *root)
    }));
    let is_inherited = |mount: &Mount| {
        views.iter().any(|view| mount.point.starts_with(&view.point))
            || (!views.is_empty()
                && host
                    .iter()
                    .any(|own| own.device == mount.device && own.root == mount.root && own.point == mount.point))
    };
    locate(path).is_some_and(|(device, root)| {
        process
            .iter()
            .any(|mount| mount.device == device && mount.root.starts_with(&root) && !is_inherited(mount))
    })
}

/// Returns a process whose mount table passes a test.
pub(super) fn find_process(test: &dyn Fn(&[Mount]) -> bool) -> Option<u32> {
    let entries = fs::read_dir("/proc").ok()?.flatten();
    let mut pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    pids.find(|pid| {
        test(&mountinfo::parse(
            &fs::read(format!("/proc/{pid}/mountinfo")).unwrap_or_default(),
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_container_with_the_directory_is_its_user() {
        let mount = |minor, root: &str, point: &str| Mount {
            device: (8, minor),
            root: root.into(),
            point: point.into(),
            ..Mount::default()
        };
        let host = [mount(1, "/", "/"), mount(2, "/", "/disk")];
        for (process, path, expected) in [
            (vec![mount(1, "/srv/db", "/data")], "/srv/db", true),
            (vec![mount(1, "/srv/db2", "/data")], "/srv/db", false),
            (vec![mount(2, "/db/sub", "/data")], "/disk/db", true),
            (vec![mount(1, "/db", "/data")], "/disk/db", false),
            (vec![mount(2, "/", "/disk")], "/disk", true),
            (vec![mount(1, "/", "/host"), mount(2, "/db", "/data")], "/disk/db", true),
            (
                vec![mount(1, "/", "/host"), mount(2, "/", "/host/disk")],
                "/disk",
                false,
            ),
            (vec![mount(1, "/", "/hostfs"), mount(2, "/", "/disk")], "/disk", false),
            (host.to_vec(), "/disk", false),
        ] {
            assert_eq!(
                container_mounts(&host, &process, Path::new(path)),
                expected,
                "{process:?}"
            );
        }
    }
}
