//! Pod context: Linux namespace modes and user namespace ID ranges.

use engenho_cri::v1::{IdMapping, NamespaceMode, NamespaceOption, UserNamespace};
use k8s_openapi::api::core::v1::Pod;

use crate::error::SpecError;
use crate::pods;
use crate::settings::NodeSettings;

/// Number of UIDs and GIDs in a pod's user namespace.
const IDS_OF_A_POD: u32 = 65_536;

/// A range of host UIDs and GIDs reserved for one pod, mapped to IDs from 0 in its user namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct IdRange {
    /// Host ID of the pod's root user.
    pub first: u32,
    /// Number of IDs.
    pub length: u32,
}

impl IdRange {
    /// Returns the first range that overlaps none of `taken`, or `None` if all are in use. Host IDs below 65536 are
    /// never allocated.
    pub fn free(taken: &[Self]) -> Option<Self> {
        let is_free = |range: &Self| {
            let ends = |range: &Self| u64::from(range.first) + u64::from(range.length);
            let overlaps = |other: &Self| u64::from(range.first) < ends(other) && u64::from(other.first) < ends(range);
            !taken.iter().any(overlaps)
        };
        let ranges = (1..u32::MAX / IDS_OF_A_POD).map(|place| Self {
            first: place * IDS_OF_A_POD,
            length: IDS_OF_A_POD,
        });
        ranges.into_iter().find(is_free)
    }
}

/// A pod together with the node it runs on.
#[derive(Debug, Clone, Copy)]
pub struct PodContext<'a> {
    /// The pod, with its allocated resources: see [`resize::allocated`](crate::resize::allocated).
    pub pod: &'a Pod,
    /// The node.
    pub node: &'a NodeSettings,
    /// ID range of the pod's user namespace. Required for the pod's whole lifetime if `hostUsers` is false.
    pub ids: Option<IdRange>,
    /// Supplementary groups required by the pod's volumes.
    pub groups: &'a [i64],
    /// True if the pod's own CDI annotations may reach the runtime.
    pub passes_cdi_annotations: bool,
}

impl<'a> PodContext<'a> {
    /// Creates a context without a user namespace or volume groups.
    pub fn new(pod: &'a Pod, node: &'a NodeSettings) -> Self {
        Self {
            pod,
            node,
            ids: None,
            groups: &[],
            passes_cdi_annotations: false,
        }
    }

    /// Returns which Linux namespaces the containers share with each other and with the host.
    pub(crate) fn namespaces(&self) -> Result<NamespaceOption, SpecError> {
        let spec = pods::spec(self.pod);
        let shared = |with_host: Option<bool>, otherwise: NamespaceMode| match with_host {
            Some(true) => NamespaceMode::Node as i32,
            _ => otherwise as i32,
        };
        let processes = match spec.share_process_namespace {
            Some(true) => NamespaceMode::Pod,
            _ => NamespaceMode::Container,
        };
        Ok(NamespaceOption {
            network: shared(spec.host_network, NamespaceMode::Pod),
            pid: shared(spec.host_pid, processes),
            ipc: shared(spec.host_ipc, NamespaceMode::Pod),
            target_id: String::new(),
            userns_options: Some(self.users()?),
        })
    }

    fn users(&self) -> Result<UserNamespace, SpecError> {
        if pods::spec(self.pod).host_users != Some(false) {
            return Ok(UserNamespace {
                mode: NamespaceMode::Node as i32,
                ..UserNamespace::default()
            });
        }
        let ids = self.ids.ok_or(SpecError::NoUserNamespace)?;
        let mapping = || IdMapping {
            host_id: ids.first,
            container_id: 0,
            length: ids.length,
        };
        Ok(UserNamespace {
            mode: NamespaceMode::Pod as i32,
            uids: vec![mapping()],
            gids: vec![mapping()],
        })
    }
}

/// A `Warning` Event to record for a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WarningEvent {
    /// Event reason, such as `DNSConfigForming`.
    pub reason: &'static str,
    /// Event message.
    pub message: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_ranges_do_not_overlap() {
        let first = IdRange::free(&[]).unwrap();
        assert_eq!((first.first, first.length), (65_536, 65_536));
        let odd = IdRange {
            first: 131_000,
            length: 72,
        };
        let next = IdRange::free(&[first, odd]).unwrap();
        assert_eq!(next.first, 131_072);
        let all = IdRange {
            first: 0,
            length: u32::MAX,
        };
        assert_eq!(IdRange::free(&[all]), None);
    }
}
