//! Discovery, login and logout with `iscsiadm`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::record::Record;
use super::volume::{IscsiVolume, Lun};
use super::{devices, program};
use crate::VolumeError;
use crate::blocking::blocking;

/// Time limit of one call. By default, open-iscsi tries a login for 2 minutes.
const CALL_MAX: Duration = Duration::from_secs(150);
/// Exit code for a session or an interface that exists.
const EXISTS: [i32; 1] = [15];
/// Exit codes for a session or a record that does not exist.
const ABSENT: [i32; 2] = [2, 21];

/// The values of the CHAP Secret, by the name of open-iscsi's setting.
type Chap = BTreeMap<String, String>;

/// An entry of open-iscsi's database, as the arguments that select it.
struct Entry<'a>(Vec<&'a str>);

impl<'a> Entry<'a> {
    fn interface(name: &'a str) -> Self {
        Self(vec!["-m", "iface", "-I", name])
    }

    fn discovery(portal: &'a str, interface: &'a str) -> Self {
        Self(vec![
            "-m",
            "discoverydb",
            "-t",
            "sendtargets",
            "-p",
            portal,
            "-I",
            interface,
        ])
    }

    fn node(portal: &'a str, iqn: &'a str, interface: &'a str) -> Self {
        Self(vec!["-m", "node", "-p", portal, "-T", iqn, "-I", interface])
    }

    async fn call(&self, action: &[&str], tolerated: &[i32]) -> Result<String, VolumeError> {
        program::run("iscsiadm", &[self.0.as_slice(), action].concat(), tolerated, CALL_MAX).await
    }

    async fn set(&self, name: &str, value: &str) -> Result<(), VolumeError> {
        // An interface that has a session refuses changes, and already has its settings.
        self.call(&["-o", "update", "-n", name, "-v", value], &EXISTS)
            .await
            .map(drop)
    }

    async fn set_chap(&self, prefix: &str, chap: &Chap) -> Result<(), VolumeError> {
        self.set(&format!("{prefix}.auth.authmethod"), "CHAP").await?;
        for key in ["username", "password", "username_in", "password_in"] {
            let name = format!("{prefix}.auth.{key}");
            if let Some(value) = chap.get(&name).filter(|value| !value.is_empty()) {
                self.set(&name, value).await?;
            }
        }
        Ok(())
    }
}

/// Returns the settings of a LUN's base interface, as `iscsiadm` prints them. It fails if the host has no open-iscsi.
pub(super) async fn interface_settings(lun: &Lun) -> Result<String, VolumeError> {
    Entry::interface(&lun.base_interface).call(&["-o", "show"], &[]).await
}

/// Logs in to each portal that has no session, and returns those that have one then.
///
/// # Errors
/// No portal has a session.
pub(super) async fn log_in(
    lun: &Lun,
    settings: &str,
    volume: &IscsiVolume,
    chap: &Chap,
) -> Result<Vec<String>, VolumeError> {
    if let Some(initiator) = &lun.initiator_name {
        copy_interface(&lun.interface(), settings, initiator).await?;
    }
    let own = lun.clone();
    let sessions = blocking(move || Ok(devices::sessions(&own))).await?;
    let mut portals = Vec::new();
    let mut failures = Vec::new();
    for portal in &lun.portals {
        let has_session = sessions.iter().any(|session| session.portal == *portal);
        if !has_session && let Err(error) = log_in_to(portal, lun, volume, chap).await {
            tracing::warn!(portal, iqn = lun.iqn, %error, "failed to log in to iSCSI portal");
            failures.push(format!("{portal}: {error}"));
        } else {
            portals.push(portal.clone());
        }
    }
    if portals.is_empty() {
        let failures = failures.join("; ");
        return Err(VolumeError::Invalid(format!(
            "failed to log in to {}: {failures}",
            lun.iqn
        )));
    }
    Ok(portals)
}

async fn copy_interface(name: &str, settings: &str, initiator: &str) -> Result<(), VolumeError> {
    const INITIATOR: &str = "iface.initiatorname";
    let interface = Entry::interface(name);
    interface.call(&["-o", "new"], &EXISTS).await?;
    for (name, value) in settings.lines().filter_map(|line| line.split_once(" = ")) {
        if name.starts_with("iface.") && value != "<empty>" && ![INITIATOR, "iface.iscsi_ifacename"].contains(&name) {
            interface.set(name, value).await?;
        }
    }
    interface.set(INITIATOR, initiator).await
}

async fn log_in_to(portal: &str, lun: &Lun, volume: &IscsiVolume, chap: &Chap) -> Result<(), VolumeError> {
    let interface = lun.interface();
    let discovery = Entry::discovery(portal, &interface);
    // This fails if the record exists. Any other cause also fails the discovery.
    let _ = discovery.call(&["-o", "new"], &[]).await;
    if volume.has_discovery_chap {
        discovery.set_chap("discovery.sendtargets", chap).await?;
    }
    discovery.call(&["--discover"], &[]).await?;
    let node = Entry::node(portal, &lun.iqn, &interface);
    // After a reboot, another node may have the volume. The target's other LUNs are not ours to see.
    node.set("node.startup", "manual").await?;
    node.set("node.session.scan", "manual").await?;
    if volume.has_session_chap {
        node.set_chap("node.session", chap).await?;
    }
    node.call(&["--login"], &EXISTS).await.map(drop)
}

/// Ends the sessions of a LUN that none of `others` needs, and deletes their records.
pub(super) async fn log_out(record: &Record, others: &[Record]) -> Result<(), VolumeError> {
    let lun = &record.lun;
    let interface = lun.interface();
    for portal in &lun.portals {
        let is_shared = others.iter().any(|other| lun.shares_session(&other.lun, portal));
        if !is_shared && !record.borrowed_portals.contains(portal) {
            let node = Entry::node(portal, &lun.iqn, &interface);
            node.call(&["--logout"], &ABSENT).await?;
            node.call(&["-o", "delete"], &ABSENT).await?;
        }
    }
    if lun.initiator_name.is_some() && others.iter().all(|other| other.lun.interface() != interface) {
        // A leftover interface does no harm, and must not keep the volume from other nodes.
        if let Err(error) = Entry::interface(&interface).call(&["-o", "delete"], &ABSENT).await {
            tracing::warn!(interface, %error, "failed to delete iSCSI interface");
        }
    }
    Ok(())
}
