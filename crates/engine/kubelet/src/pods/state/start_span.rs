//! The `pod_start` tracing span: from a pod worker taking a pod until the pod is running or ends.

use k8s_openapi::api::core::v1::{Pod, PodStatus};
use tracing::Span;
use tracing::field::Empty;

use crate::pods::phase;

/// Holds the span open until the pod's start has an outcome. The span is never entered, so it can be held across
/// awaits.
///
/// | `outcome` | meaning |
/// |---|---|
/// | `running`, `succeeded`, `failed` | the first phase after Pending; `reason` is the pod's `status.reason`, if any |
/// | `terminated` | the pod was deleted or evicted while Pending |
/// | `interrupted` | the kubelet stopped or the pod worker panicked |
pub(crate) struct StartSpan(Option<Span>);

impl StartSpan {
    /// Opens the span. A pod that is past Pending or already removed has no start to trace.
    pub(crate) fn new(pod: &Pod, is_removed: bool) -> Self {
        if is_removed || phase(pod).is_some_and(|phase| phase != "Pending") {
            return Self(None);
        }
        let metadata = &pod.metadata;
        Self(Some(tracing::debug_span!(
            target: "engenho::trace",
            "pod_start",
            namespace = metadata.namespace.as_deref(),
            pod = metadata.name.as_deref(),
            uid = metadata.uid.as_deref(),
            outcome = Empty,
            reason = Empty,
        )))
    }

    /// Closes the span if the pod's latest status decides the outcome.
    pub(crate) fn update(&mut self, status: &PodStatus, is_terminating: bool) {
        let outcome = match status.phase.as_deref() {
            Some("Running") => "running",
            Some("Succeeded") => "succeeded",
            Some("Failed") => "failed",
            _ if is_terminating => "terminated",
            _ => return,
        };
        self.close(outcome, status.reason.as_deref());
    }

    fn close(&mut self, outcome: &str, reason: Option<&str>) {
        if let Some(span) = self.0.take() {
            span.record("outcome", outcome);
            span.record("reason", reason);
        }
    }
}

impl Drop for StartSpan {
    fn drop(&mut self) {
        self.close("interrupted", None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(phase: &str) -> PodStatus {
        PodStatus {
            phase: Some(phase.to_owned()),
            ..PodStatus::default()
        }
    }

    #[test]
    fn span_is_open_only_while_the_pod_is_starting() {
        let mut pod = Pod::default();
        for (phase, is_terminating, is_open) in [
            ("Pending", false, true),
            ("Pending", true, false),
            ("Running", false, false),
            ("Failed", false, false),
        ] {
            let mut span = StartSpan::new(&pod, false);
            span.update(&status(phase), is_terminating);
            assert_eq!(span.0.is_some(), is_open, "{phase} {is_terminating}");
        }
        assert!(StartSpan::new(&pod, true).0.is_none());
        pod.status = Some(status("Running"));
        assert!(StartSpan::new(&pod, false).0.is_none());
    }
}
