//! The kernel's sessions and block devices of a LUN, as sysfs and udev show them.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use foundation::input;
use tokio::time::{Instant, sleep};

use super::program;
use super::volume::Lun;
use crate::VolumeError;
use crate::blocking::blocking;
use crate::teardown::entries;

const BY_PATH: &str = "/dev/disk/by-path";
/// Time to wait for a device after the scan, and for multipathd to combine several. Both are upstream's.
const DEVICE_MAX: Duration = Duration::from_secs(30);
const MULTIPATH_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A sysfs attribute fills at most one page.
const ATTRIBUTE_BYTES_MAX: u64 = 64 << 10;

/// A session with a LUN's target.
pub(super) struct Session {
    /// As `HOST:PORT`.
    pub portal: String,
    /// The SCSI host, such as `host3`.
    host: String,
}

fn attribute(dir: &Path, name: &str) -> Option<String> {
    let text = input::read_to_string(dir.join(name), ATTRIBUTE_BYTES_MAX).ok()?;
    Some(text.trim().to_owned())
}

/// Returns the sessions of a LUN's target on its interface and portals. Blocks.
pub(super) fn sessions(lun: &Lun) -> Vec<Session> {
    let read = |dir: PathBuf| {
        let is_ours = attribute(&dir, "targetname")? == lun.iqn && attribute(&dir, "ifacename")? == lun.interface();
        let number = dir.file_name()?.to_str()?.strip_prefix("session")?;
        let connection = PathBuf::from(format!("/sys/class/iscsi_connection/connection{number}:0"));
        let address = attribute(&connection, "persistent_address")?;
        let port = attribute(&connection, "persistent_port")?;
        let portal = match address.contains(':') {
            true => format!("[{address}]:{port}"),
            false => format!("{address}:{port}"),
        };
        let device = dir.canonicalize().ok()?;
        let mut names = device.iter().rev().filter_map(|name| name.to_str());
        let host = names.find(|name| name.starts_with("host"))?.to_owned();
        (is_ours && lun.portals.contains(&portal)).then_some(Session { portal, host })
    };
    let all = entries(Path::new("/sys/class/iscsi_session"));
    all.into_iter().filter_map(read).collect()
}

/// Returns the name of udev's link to a LUN. An offload adapter puts its PCI address before that.
fn link_name(lun: &Lun, portal: &str) -> String {
    format!(
        "ip-{}-iscsi-{}-lun-{}",
        portal.replace(['[', ']'], ""),
        lun.iqn,
        lun.number
    )
}

/// Returns a LUN's device on each portal that has one. Blocks.
pub(super) fn paths(lun: &Lun) -> Vec<PathBuf> {
    let links = entries(Path::new(BY_PATH));
    let find = |portal: &String| {
        let name = link_name(lun, portal);
        let link = links.iter().find(|link| link.to_string_lossy().ends_with(&name))?;
        link.canonicalize().ok()
    };
    lun.portals.iter().filter_map(find).collect()
}

fn in_sysfs(device: &Path) -> PathBuf {
    Path::new("/sys/block").join(device.file_name().unwrap_or_default())
}

/// Returns the multipath device that holds one of `paths`. Blocks.
fn multipath(paths: &[PathBuf]) -> Option<PathBuf> {
    // udev may link to the map itself.
    let holders = paths.iter().flat_map(|path| entries(&in_sysfs(path).join("holders")));
    let is_map = |device: &PathBuf| attribute(&in_sysfs(device), "dm/uuid").is_some_and(|id| id.starts_with("mpath-"));
    let map = holders.chain(paths.iter().cloned()).find(is_map)?;
    Some(Path::new("/dev").join(map.file_name()?))
}

/// Scans for a LUN on its sessions, and returns its device. `portals` are those with a session.
pub(super) async fn wait_for(lun: &Lun, portals: &[String]) -> Result<PathBuf, VolumeError> {
    let own = lun.clone();
    blocking(move || {
        sessions(&own).iter().try_for_each(|session| {
            let file = format!("/sys/class/scsi_host/{}/scan", session.host);
            fs::write(&file, format!("0 0 {}", own.number)).map_err(VolumeError::io("write", &file))
        })
    })
    .await?;
    let began = Instant::now();
    loop {
        let own = lun.clone();
        let found = blocking(move || {
            let paths = paths(&own);
            Ok((multipath(&paths), paths.into_iter().next()))
        });
        match found.await? {
            (Some(map), _) => return Ok(map),
            (None, Some(path)) if portals.len() == 1 || began.elapsed() >= MULTIPATH_MAX => return Ok(path),
            _ if began.elapsed() < DEVICE_MAX => sleep(POLL_INTERVAL).await,
            _ => break,
        }
    }
    let name = link_name(lun, portals.first().unwrap_or(&lun.target_portal));
    Err(VolumeError::Timeout(format!(
        "timed out waiting for {BY_PATH}/{name}: check the LUN's number, and that the portal is an IP address"
    )))
}

/// Removes a LUN's devices, which a session that stays would otherwise keep with stale data.
pub(super) async fn remove(lun: &Lun) -> Result<(), VolumeError> {
    let own = lun.clone();
    let found = blocking(move || {
        let paths = paths(&own);
        Ok((multipath(&paths), paths))
    });
    let (map, paths) = found.await?;
    if let Some(map) = map {
        let flushed = program::run("multipath", &["-f", &*map.to_string_lossy()], &[], DEVICE_MAX).await;
        // As upstream: the file system is synced and unmounted, and without its paths the map can write nothing.
        if let Err(error) = flushed {
            tracing::warn!(map = %map.display(), %error, "failed to remove multipath device");
        }
    }
    blocking(move || {
        let files = paths.iter().map(|path| in_sysfs(path).join("device/delete"));
        let mut files = files.filter(|file| file.exists());
        files.try_for_each(|file| fs::write(&file, "1").map_err(VolumeError::io("write", &file)))
    })
    .await
}
