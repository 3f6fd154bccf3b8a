//! The pod worker's steps for dynamic resource allocation.

use k8s_openapi::api::core::v1::PodStatus;

use super::act::Patience;
use super::worker::Worker;

impl Worker {
    /// Prepares the pod's ResourceClaims. Returns whether its sandbox may be created.
    pub(super) async fn prepare_claims(&mut self) -> bool {
        let (dra, pod) = (self.shared.dra.clone(), self.pod.clone());
        match self
            .patiently(Patience::End, async move { dra.prepare(&pod).await })
            .await
        {
            Some(Ok(())) => true,
            Some(Err(error)) => self.sandbox_failed(
                "FailedPrepareDynamicResources",
                &format!("Failed to prepare dynamic resources: {error}"),
            ),
            None => false,
        }
    }

    /// Holds back a terminal phase until the pod's claims are unprepared. The claim controller deallocates the claims of a
    /// terminal pod, and the scheduler would give their devices to another one.
    pub(super) fn delay_terminal_phase(&self, mut status: PodStatus) -> PodStatus {
        let is_terminal = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
        if is_terminal && self.shared.dra.has_claims(&self.uid) {
            status.phase = Some(self.status.phase.clone().unwrap_or_else(|| "Pending".to_owned()));
            status.reason.clone_from(&self.status.reason);
            status.message.clone_from(&self.status.message);
        }
        status
    }
}
