//! The kubelet and the membership, as volume backups use them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use engenho_pods::KubeletSlot;
use engenho_volume_backup::{Epoch, Host};
use revoada::Member;

pub(super) struct BackupHost {
    pub member: Member,
    pub kubelet: Arc<KubeletSlot>,
}

impl Host for BackupHost {
    fn epoch(&self) -> Epoch {
        let view = self.member.membership_view();
        let recovery = view.last_recovery().map(|block| block.hash().to_string());
        Epoch {
            number: view.version().epoch,
            recovery: recovery.unwrap_or_default(),
        }
    }

    fn freezers(&self, pod_uid: &str) -> anyhow::Result<Vec<PathBuf>> {
        let handles = self.kubelet.get().context("the kubelet is not running")?;
        let freezers = handles.kubelet.pod_freezers(pod_uid);
        freezers.context("the cgroup controller freezer is not mounted")
    }

    fn excuse_probes(&self, pod_uid: &str, time: Duration) {
        if let Some(handles) = self.kubelet.get() {
            handles.kubelet.excuse_probes(pod_uid, time);
        }
    }
}
