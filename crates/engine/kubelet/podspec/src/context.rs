//! A pod on its node, and the namespaces that its containers share.

use engenho_cri::v1::{IdMapping, NamespaceMode, NamespaceOption, UserNamespace};
use k8s_openapi::api::core::v1::Pod;

use crate::error::SpecError;
use crate::pods;
use crate::settings::NodeSettings;

/// Users and groups that a pod's user namespace has.
const IDS_OF_A_POD: u32 = 65_536;

/// Users and groups of the machine that one pod has for itself: there they are counted from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct IdRange {
    /// The machine's id of the pod's root.
    pub first: u32,
    /// How many ids there are.
    pub length: u32,
}

impl IdRange {
    /// The first range that no other pod has; `None` if all are taken. The machine's own ids, below 65536, are never
    /// given away.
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

/// A pod on its node.
#[derive(Debug, Clone, Copy)]
pub struct PodContext<'a> {
    /// The pod, with the resources that the node granted: see [`resize::allocated`](crate::resize::allocated).
    pub pod: &'a Pod,
    /// The node.
    pub node: &'a NodeSettings,
    /// Ids of the pod's user namespace. Needed if `hostUsers` is false, for as long as the pod lives.
    pub ids: Option<IdRange>,
    /// Groups that volumes want processes to be in.
    pub groups: &'a [i64],
}

impl<'a> PodContext<'a> {
    /// A pod with neither a user namespace nor groups of volumes.
    pub fn new(pod: &'a Pod, node: &'a NodeSettings) -> Self {
        Self {
            pod,
            node,
            ids: None,
            groups: &[],
        }
    }

    /// Which namespaces containers share with each other and with the machine.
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

/// Something that users should know of a pod: an event of type `Warning`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// Reason of the event, such as `DNSConfigForming`.
    pub reason: &'static str,
    /// What happened, and what follows.
    pub message: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_given_once() {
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
