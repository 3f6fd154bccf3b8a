//! Deprecated forms of replaced public items.
#![allow(deprecated)]

use engenho_engine::control::runtime::{ControlError, Controller, Key, Reconciler, Requeue};
use engenho_engine::store::KeyRange;
use tokio::sync::watch;

use crate::runtime_classes::{ClassReconciler, Installer, PREFIX};

/// Returns a client with the kubelet's identity, and one with the read-only identity of the network components.
#[deprecated(since = "0.3.0", note = "use `clients`")]
pub fn node_clients(deps: &crate::KubeletDeps) -> anyhow::Result<(kube::Client, kube::Client)> {
    crate::clients(deps).map(|(node, reader)| (node.to_kube(), reader.to_kube()))
}

impl Controller for Installer {
    const NAME: &'static str = ClassReconciler::NAME;

    fn ranges(&self) -> Vec<KeyRange> {
        vec![KeyRange::prefix(PREFIX)]
    }

    fn signal(&self) -> Option<watch::Receiver<u64>> {
        Some(self.0.deps.members.watch())
    }

    async fn reconcile(&mut self) -> Result<Requeue, ControlError> {
        ClassReconciler(self.0.clone()).reconcile(&Key::new("", "")).await
    }
}
