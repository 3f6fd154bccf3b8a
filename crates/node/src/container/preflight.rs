//! Check of the options that a container was started with: its privileges and its volume.

use std::path::Path;

use engenho_doctor::{Check, Level};
use engenho_host::VERSION;
use engenho_runtime as runtime;
use foundation::input;
use foundation::mountinfo::Mount;
use rustix::fs::{Access, access};

use super::mounts::{containing, existing};

const NAME: &str = "container";
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";
const IMAGE_DATA_DIR: &str = "/var/lib/engenho";

/// Returns one result for everything that the container lacks, with the command that provides it.
pub(super) fn check(data_dir: &Path, runs_pods: bool) -> Check {
    let (mount, dir) = (containing(data_dir).unwrap_or_default(), data_dir.display());
    let is_layer = mount.fs_type.contains("overlay");
    if let Err(error) = access(existing(data_dir), Access::WRITE_OK) {
        let user = rustix::process::geteuid().as_raw();
        let found = format!("this container cannot hold a member, because user {user} cannot write {dir} ({error})");
        let advice = format!("run `{}`, without --user", command(Path::new(IMAGE_DATA_DIR)));
        return Check::new(NAME, Level::Fail, found, advice);
    }
    let mut lacks = Vec::new();
    if runs_pods {
        lacks.extend(missing_privilege().map(|what| format!("it is not privileged ({what})")));
        // Only the default data directory has the kubelet's directory outside it.
        if data_dir == Path::new(IMAGE_DATA_DIR) && is_read_only(existing(Path::new("/var/lib/kubelet"))) {
            lacks.push("its root file system is read-only".to_owned());
        }
        if is_layer {
            lacks.push(format!("{dir} is on overlayfs, and not on a volume"));
        } else if lacks.is_empty()
            && is_shared_folder(&mount)
            && let Err(error) = runtime::try_overlay(existing(data_dir))
        {
            lacks.push(format!(
                "{dir} is on {}, which cannot hold containers ({error})",
                mount.fs_type
            ));
        }
    }
    let command = command(data_dir);
    if !lacks.is_empty() {
        let found = format!("this container cannot run pods: {}", lacks.join(", and "));
        let advice = format!("run `{command}`, or add `--runtime none` for a member without pods");
        return Check::new(NAME, Level::Fail, found, advice);
    }
    if is_layer || is_anonymous_volume(&mount.root) {
        let found =
            format!("{dir} is not on a named volume, so a new container would start without this member's data");
        return Check::new(NAME, Level::Warn, found, format!("to keep it, run `{command}`"));
    }
    Check::ok(
        NAME,
        format!("this is its main process, and {dir} is on {}", mount.fs_type),
    )
}

fn missing_privilege() -> Option<String> {
    let fatal = runtime::missing().into_iter().filter(|missing| missing.fatal);
    let mut names = fatal.map(|missing| missing.what);
    if let Some(name) = names.find(|name| name.starts_with("capability") || name.starts_with("root")) {
        return Some(format!("it lacks {}", name.trim_start_matches("capability ")));
    }
    // With cgroup v1, the top directory is a tmpfs that may well be read-only.
    let cgroups = ["/sys/fs/cgroup/cgroup.procs", "/sys/fs/cgroup/memory/cgroup.procs"];
    // `--sysctl` may have enabled it already.
    let is_forwarding = input::read_to_string(FORWARDING, input::KIB).is_ok_and(|value| value.trim() == "1");
    let mut read_only = cgroups.into_iter().chain((!is_forwarding).then_some(FORWARDING));
    read_only
        .find(|path| is_read_only(Path::new(path)))
        .map(|path| format!("{path} is read-only"))
}

fn is_read_only(path: &Path) -> bool {
    access(path, Access::WRITE_OK) == Err(rustix::io::Errno::ROFS)
}

/// Returns whether a mount may be a folder of another system, as Docker Desktop shares them.
fn is_shared_folder(mount: &Mount) -> bool {
    !["ext4", "xfs", "btrfs", "tmpfs"].contains(&mount.fs_type.as_str())
}

/// Docker and podman name such a volume with 64 hexadecimal digits.
fn is_anonymous_volume(source: &Path) -> bool {
    let name = source.parent().and_then(Path::file_name).unwrap_or_default();
    source.ends_with("_data") && name.len() == 64 && name.as_encoded_bytes().iter().all(u8::is_ascii_hexdigit)
}

/// Returns the command that starts a working container.
fn command(data_dir: &Path) -> String {
    // A read-only container lacks the file.
    let is_podman =
        Path::new("/run/.containerenv").exists() || std::env::var_os("container").is_some_and(|name| name == "podman");
    let engine = if is_podman { "podman" } else { "docker" };
    let dir = std::path::absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());
    let arguments = match dir == Path::new(IMAGE_DATA_DIR) {
        true => String::new(),
        false => format!(" up --data-dir {}", dir.display()),
    };
    format!(
        "{engine} run -d --privileged -v engenho:{} -p 127.0.0.1:6443:6443 localhost/engenho:{VERSION}{arguments}",
        dir.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_is_anonymous_only_with_a_generated_name() {
        let is_anonymous =
            |name: &str| is_anonymous_volume(Path::new(&format!("/var/lib/docker/volumes/{name}/_data")));
        assert!(is_anonymous(&"0f".repeat(32)));
        assert!(!is_anonymous("engenho") && !is_anonymous(&"n".repeat(64)) && !is_anonymous_volume(Path::new("/")));
    }
}
