//! The parameters of an iSCSI volume, from a pod or a PersistentVolume.

use data_encoding::HEXLOWER;
use k8s_openapi::api::core::v1::{ISCSIPersistentVolumeSource, ISCSIVolumeSource, SecretReference};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

const PORT: u16 = 3260;
/// Maximum number of portals of a volume. Each login can take minutes.
const PORTALS_MAX: usize = 16;

/// An invalid iSCSI source.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SourceError {
    #[error("fsType {0:?} is not the name of a file system")]
    FsType(String),
    #[error("an iscsi volume may have at most {PORTALS_MAX} portals")]
    TooManyPortals,
}

/// The address of a LUN, and the initiator that reaches it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Lun {
    /// `targetPortal`, as the user wrote it.
    pub target_portal: String,
    /// All portals as `HOST:PORT`.
    pub portals: Vec<String>,
    pub iqn: String,
    pub number: i32,
    /// `iscsiInterface`.
    pub base_interface: String,
    pub initiator_name: Option<String>,
}

impl Lun {
    /// Returns the name in a Node's `volumesInUse` and `volumesAttached`.
    pub(super) fn unique_name(&self) -> String {
        engenho_volume_api::iscsi::unique_name(&self.target_portal, &self.iqn, self.number)
    }

    /// Returns the name of its directory. The user's strings never become part of a path.
    pub(super) fn key(&self) -> String {
        let portal = self.portals.first().unwrap_or(&self.target_portal);
        HEXLOWER.encode(&Sha256::digest(format!("{portal} {} {}", self.iqn, self.number)))
    }

    /// Returns the interface of its sessions. An own initiator name needs a copy of the base interface.
    pub(super) fn interface(&self) -> String {
        let Some(initiator) = &self.initiator_name else {
            return self.base_interface.clone();
        };
        let digest = Sha256::digest(format!("{} {initiator} {}", self.base_interface, self.iqn));
        format!("engenho-{}", HEXLOWER.encode(&digest[..8]))
    }

    /// Returns whether both use the same session on a portal.
    pub(super) fn shares_session(&self, other: &Self, portal: &String) -> bool {
        self.iqn == other.iqn && self.interface() == other.interface() && other.portals.contains(portal)
    }
}

/// An iSCSI volume of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IscsiVolume {
    pub lun: Lun,
    pub has_discovery_chap: bool,
    pub has_session_chap: bool,
    /// Namespace and name of the Secret with the CHAP credentials.
    pub secret: Option<(String, String)>,
    pub fs_type: String,
    pub options: Vec<String>,
    pub is_device: bool,
}

impl IscsiVolume {
    /// Resolves a PersistentVolume's source for a pod in `namespace`.
    pub(crate) fn new(source: &ISCSIPersistentVolumeSource, namespace: &str) -> Result<Self, SourceError> {
        let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        let fs_type = given(&source.fs_type).unwrap_or_else(|| "ext4".to_owned());
        // It becomes part of a program's name.
        if !fs_type.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err(SourceError::FsType(fs_type));
        }
        let mut portals = Vec::new();
        for portal in [&source.target_portal]
            .into_iter()
            .chain(source.portals.iter().flatten())
        {
            let has_port = portal.contains(':') && !portal.ends_with(']');
            let portal = if has_port {
                portal.clone()
            } else {
                format!("{portal}:{PORT}")
            };
            if !portals.contains(&portal) {
                portals.push(portal);
            }
        }
        if portals.len() > PORTALS_MAX {
            return Err(SourceError::TooManyPortals);
        }
        let has_discovery_chap = source.chap_auth_discovery == Some(true);
        let has_session_chap = source.chap_auth_session == Some(true);
        let secret = source
            .secret_ref
            .as_ref()
            .filter(|_| has_discovery_chap || has_session_chap);
        Ok(Self {
            lun: Lun {
                target_portal: source.target_portal.clone(),
                portals,
                iqn: source.iqn.clone(),
                number: source.lun,
                base_interface: given(&source.iscsi_interface).unwrap_or_else(|| "default".to_owned()),
                initiator_name: given(&source.initiator_name),
            },
            has_discovery_chap,
            has_session_chap,
            secret: secret.and_then(|secret| {
                let namespace = given(&secret.namespace).unwrap_or_else(|| namespace.to_owned());
                Some((namespace, given(&secret.name)?))
            }),
            fs_type,
            options: Vec::new(),
            is_device: false,
        })
    }

    /// Resolves a pod's own source.
    pub(crate) fn inline(source: &ISCSIVolumeSource, namespace: &str) -> Result<Self, SourceError> {
        let source = source.clone();
        let persistent = ISCSIPersistentVolumeSource {
            chap_auth_discovery: source.chap_auth_discovery,
            chap_auth_session: source.chap_auth_session,
            fs_type: source.fs_type,
            initiator_name: source.initiator_name,
            iqn: source.iqn,
            iscsi_interface: source.iscsi_interface,
            lun: source.lun,
            portals: source.portals,
            read_only: source.read_only,
            secret_ref: source.secret_ref.map(|secret| SecretReference {
                name: Some(secret.name),
                namespace: None,
            }),
            target_portal: source.target_portal,
        };
        Self::new(&persistent, namespace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn portals_get_the_default_port_and_fs_type_is_no_path() {
        let mut source = ISCSIPersistentVolumeSource {
            target_portal: "192.0.2.1".into(),
            portals: Some(
                ["192.0.2.1:3260", "[2001:db8::1]", "[2001:db8::2]:1"]
                    .map(String::from)
                    .into(),
            ),
            ..Default::default()
        };
        let portals = IscsiVolume::new(&source, "ns").unwrap().lun.portals;
        assert_eq!(portals, ["192.0.2.1:3260", "[2001:db8::1]:3260", "[2001:db8::2]:1"]);
        source.fs_type = Some("d/../../bin/sh".into());
        assert!(matches!(IscsiVolume::new(&source, "ns"), Err(SourceError::FsType(_))));
    }
}
