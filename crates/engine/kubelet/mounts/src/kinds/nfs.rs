//! Exports of NFS servers. Where the helper of `mount` is installed it does the work, since administrators may have set
//! it up; otherwise the kernel is asked directly.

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
use crate::mounting::{self, GROUP_MAY_ENTER, make_dir, split_options};

const PORT: u16 = 2049;
const HELPERS: [&str; 2] = ["/sbin/mount.nfs", "/usr/sbin/mount.nfs"];
/// As long as upstream waits for a mount.
const MOUNT_MAX: Duration = Duration::from_secs(120);
/// After this time an unmount does not wait for the server any more.
const UNMOUNT_MAX: Duration = Duration::from_secs(20);

/// An export and how to mount it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Export {
    pub server: String,
    pub path: String,
    pub options: Vec<String>,
    pub is_read_only: bool,
}

impl Export {
    /// The source of the mount; an IPv6 address is in brackets.
    fn source(&self) -> String {
        let server = self.server.trim_matches(['[', ']']);
        if server.contains(':') {
            return format!("[{server}]:{}", self.path);
        }
        format!("{server}:{}", self.path)
    }
}

/// Mounts an export at `target`, unless it is there.
///
/// # Errors
/// The server isn't found, refuses, or does not answer in time; or the machine cannot mount NFS.
pub(crate) async fn set_up(export: &Export, target: &Path) -> Result<(), VolumeError> {
    let path = target.to_owned();
    let is_mounted = blocking(move || {
        make_dir(&path, GROUP_MAY_ENTER)?;
        mounting::is_mounted(&path)
    });
    if is_mounted.await? {
        return Ok(());
    }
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
    let late = || VolumeError::Timeout(format!("mounting NFS export {server} takes more than {MOUNT_MAX:?}"));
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
    let late = || VolumeError::Timeout(format!("mounting {} takes more than {MOUNT_MAX:?}", export.source()));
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

/// The options that the kernel is to be tried with, one after the other.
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
    let versions = asked.map_or_else(|| vec!["4.2", "4.1", "4.0", "3"], |version| vec![version]);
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
        // Without a daemon for locks on this machine version 3 locks within it only.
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
    // No packet is sent: the kernel only chooses the address it would send from.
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
    let mut last = Errno::NODEV;
    for options in attempts {
        let source = export.source();
        let data = std::ffi::CString::new(options);
        let data = data.map_err(|_| VolumeError::Invalid(format!("mount options of {source} have a NUL")))?;
        match rustix::mount::mount(source.as_str(), target, "nfs", flags, &*data) {
            Ok(()) => return Ok(()),
            // The server or the kernel does not speak this version.
            Err(error @ (Errno::PROTONOSUPPORT | Errno::INVAL | Errno::OPNOTSUPP)) => last = error,
            Err(Errno::NODEV) => {
                let why = "this kernel cannot mount NFS: load its module nfs, or install the system's NFS client";
                return Err(VolumeError::Invalid(format!("mount {source}: {why}")));
            }
            Err(error) => return Err(VolumeError::os("mount", &source)(error)),
        }
    }
    Err(VolumeError::os("mount", export.source())(last))
}

/// Unmounts an export, in the end even if its server is gone.
pub(crate) async fn undo(target: &Path) -> Result<(), VolumeError> {
    let path = target.to_owned();
    match timeout(UNMOUNT_MAX, blocking(move || mounting::undo(&path))).await {
        Ok(undone) => undone,
        Err(_) => {
            tracing::warn!(path = %target.display(), "the NFS server does not answer: what was not written is lost");
            let path = target.to_owned();
            let late = || VolumeError::Timeout(format!("unmounting {} takes too long", target.display()));
            timeout(UNMOUNT_MAX, blocking(move || mounting::undo_by_force(&path)))
                .await
                .map_err(|_| late())?
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_is_asked_for_each_version() {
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
        assert_eq!(export(&[]).source(), "[fd00::1]:/x");
    }
}
