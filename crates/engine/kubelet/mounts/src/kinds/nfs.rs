//! NFS volumes. Uses `mount.nfs` if it is installed, so that the host's NFS configuration applies, and otherwise calls
//! mount(2) directly.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use rustix::io::Errno;
use rustix::mount::MountFlags;
use tokio::net::lookup_host;
use tokio::process::Command;
use tokio::time::timeout;

use crate::VolumeError;
use crate::blocking::blocking;
use crate::mounting::{self, ensure_mount_point, is_in_user_namespace, split_options};

const PORT: u16 = 2049;
const HELPERS: [&str; 2] = ["/sbin/mount.nfs", "/usr/sbin/mount.nfs"];
/// Mount timeout, as upstream.
const MOUNT_MAX: Duration = Duration::from_secs(120);
/// Time after which an unmount is forced.
const UNMOUNT_MAX: Duration = Duration::from_secs(20);

/// An NFS export and its mount options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Export {
    pub server: String,
    pub path: String,
    pub options: Vec<String>,
    pub is_read_only: bool,
}

impl Export {
    /// Returns the mount source, with an IPv6 address in brackets.
    fn source(&self) -> String {
        let server = self.server.trim_matches(['[', ']']);
        if server.contains(':') {
            return format!("[{server}]:{}", self.path);
        }
        format!("{server}:{}", self.path)
    }
}

/// Mounts an export at `target`, unless it is already mounted.
///
/// # Errors
/// The server cannot be resolved, refuses the mount or times out, or the host lacks NFS support.
pub(crate) async fn set_up(export: &Export, target: &Path) -> Result<(), VolumeError> {
    let path = target.to_owned();
    if blocking(move || ensure_mount_point(&path)).await? {
        return Ok(());
    }
    mount(export, target).await.map_err(|error| match is_in_user_namespace() {
        true => VolumeError::Invalid(format!(
            "{error}: the kernel mounts no NFS in a user namespace, such as an unprivileged container; mount the share \
             on the host, pass it in, and use a hostPath or local volume"
        )),
        false => error,
    })
}

async fn mount(export: &Export, target: &Path) -> Result<(), VolumeError> {
    if HELPERS.iter().any(|helper| Path::new(helper).exists()) {
        return by_helper(export, target).await;
    }
    let server = export.server.trim_matches(['[', ']']).to_owned();
    let found = timeout(MOUNT_MAX, lookup_host((server.as_str(), PORT))).await;
    let address = found
        .map_err(|_| VolumeError::Timeout(format!("timed out looking up NFS server {server}")))?
        .map_err(|error| VolumeError::Invalid(format!("failed to resolve NFS server {server}: {error}")))?
        .next()
        .ok_or_else(|| VolumeError::Invalid(format!("NFS server {server} has no address")))?;
    let (export, path) = (export.clone(), target.to_owned());
    let mounted = blocking(move || by_kernel(&export, address, &path));
    let late = || {
        VolumeError::Timeout(format!(
            "timed out after {MOUNT_MAX:?} mounting NFS export from {server}"
        ))
    };
    timeout(MOUNT_MAX, mounted).await.map_err(|_| late())?
}

async fn by_helper(export: &Export, target: &Path) -> Result<(), VolumeError> {
    let mut options = export.options.clone();
    if export.is_read_only {
        options.push("ro".into());
    }
    let mut command = Command::new("mount");
    command.args(["-t", "nfs"]).kill_on_drop(true);
    if !options.is_empty() {
        command.arg("-o").arg(options.join(","));
    }
    let run = command.arg("--").arg(export.source()).arg(target).output();
    let late = || VolumeError::Timeout(format!("timed out after {MOUNT_MAX:?} mounting {}", export.source()));
    let output = timeout(MOUNT_MAX, run)
        .await
        .map_err(|_| late())?
        .map_err(VolumeError::io("run", "mount"))?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    Err(VolumeError::Invalid(format!(
        "mount failed: {}: {}",
        output.status,
        text.trim()
    )))
}

/// Returns the mount flags, and one option string per NFS version to try.
fn attempts(export: &Export, server: IpAddr, client: Option<IpAddr>) -> (MountFlags, Vec<String>) {
    let (mut flags, rest) = split_options(export.options.iter().map(String::as_str));
    flags.set(
        MountFlags::RDONLY,
        export.is_read_only || flags.contains(MountFlags::RDONLY),
    );
    let is_version = |option: &&str| option.starts_with("vers=") || option.starts_with("nfsvers=");
    let asked = rest
        .iter()
        .find(|option| is_version(option))
        .map(|option| option.split_once('=').map_or("", |o| o.1));
    let versions = match asked {
        None => vec!["4.2", "4.1", "4.0", "3"],
        // The kernel takes this as 4.0, and `mount.nfs` as any minor version.
        Some("4") if !rest.iter().any(|option| option.starts_with("minorversion=")) => vec!["4.2", "4.1", "4.0"],
        Some(version) => vec![version],
    };
    let others: String = rest
        .iter()
        .filter(|option| !is_version(option))
        .map(|option| format!(",{option}"))
        .collect();
    let of_version = |version: &str| {
        let client = client.filter(|_| version.starts_with('4'));
        let client = client
            .map(|address| format!(",clientaddr={address}"))
            .unwrap_or_default();
        // Without a lock daemon on this host, NFSv3 can lock only locally.
        let locks = if version == "3" && !others.contains("lock") {
            ",nolock"
        } else {
            ""
        };
        format!("vers={version},addr={server}{client}{locks}{others}")
    };
    (flags, versions.into_iter().map(of_version).collect())
}

fn by_kernel(export: &Export, server: SocketAddr, target: &Path) -> Result<(), VolumeError> {
    // No packet is sent: `connect` only selects the source address.
    let client = (|| {
        let any: SocketAddr = if server.is_ipv4() {
            ([0_u8; 4], 0).into()
        } else {
            ([0_u16; 8], 0).into()
        };
        let socket = UdpSocket::bind(any)?;
        socket.connect(server)?;
        socket.local_addr()
    })();
    let (flags, attempts) = attempts(export, server.ip(), client.ok().map(|address| address.ip()));
    let (mut last, mut refusal) = (Errno::NODEV, None);
    for options in attempts {
        let source = export.source();
        let data = std::ffi::CString::new(options);
        let data = data.map_err(|_| VolumeError::Invalid(format!("mount options for {source} contain a NUL byte")))?;
        match rustix::mount::mount(source.as_str(), target, "nfs", flags, &*data) {
            Ok(()) => return Ok(()),
            // The server or the kernel does not support this NFS version.
            Err(error @ (Errno::PROTONOSUPPORT | Errno::INVAL | Errno::OPNOTSUPP)) => last = error,
            // A server may export the path for NFSv3 only, or under another name for NFSv4.
            Err(error @ (Errno::NOENT | Errno::PERM | Errno::ACCESS | Errno::CONNREFUSED)) => {
                refusal.get_or_insert(error);
            }
            Err(Errno::NODEV) => {
                let why = "the kernel has no NFS support: run `modprobe nfs`, or install the NFS client package";
                return Err(VolumeError::Invalid(format!("failed to mount {source}: {why}")));
            }
            Err(error) => return Err(VolumeError::os("mount", &source)(refusal.unwrap_or(error))),
        }
    }
    Err(VolumeError::os("mount", export.source())(refusal.unwrap_or(last)))
}

/// Unmounts an export, by force if its server is unresponsive.
pub(crate) async fn tear_down(target: &Path) -> Result<(), VolumeError> {
    let path = target.to_owned();
    match timeout(UNMOUNT_MAX, blocking(move || mounting::unmount_path(&path))).await {
        Ok(undone) => undone,
        Err(_) => {
            tracing::warn!(path = %target.display(), "NFS unmount timed out; forcing it, unwritten data is lost");
            let path = target.to_owned();
            let late = || VolumeError::Timeout(format!("timed out unmounting {}", target.display()));
            timeout(UNMOUNT_MAX, blocking(move || mounting::force_unmount(&path)))
                .await
                .map_err(|_| late())?
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_attempts_cover_each_nfs_version() {
        let export = |options: &[&str]| Export {
            server: "fd00::1".into(),
            path: "/x".into(),
            options: options.iter().map(|&option| option.to_owned()).collect(),
            is_read_only: true,
        };
        let server: IpAddr = "10.0.0.1".parse().unwrap();
        let (flags, tried) = attempts(&export(&["hard", "noatime"]), server, Some("10.0.0.2".parse().unwrap()));
        assert_eq!(flags, MountFlags::RDONLY | MountFlags::NOATIME);
        assert_eq!(tried[0], "vers=4.2,addr=10.0.0.1,clientaddr=10.0.0.2,hard");
        assert_eq!(tried[3], "vers=3,addr=10.0.0.1,nolock,hard");
        let (_, tried) = attempts(&export(&["nfsvers=4.1"]), server, None);
        assert_eq!(tried, ["vers=4.1,addr=10.0.0.1"]);
        let (_, tried) = attempts(&export(&["vers=4"]), server, None);
        assert_eq!(
            tried,
            ["4.2", "4.1", "4.0"].map(|minor| format!("vers={minor},addr=10.0.0.1"))
        );
        assert_eq!(export(&[]).source(), "[fd00::1]:/x");
    }
}
