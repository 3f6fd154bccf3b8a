//! Attach limits that change: keeps a CSINode's allocatable count current, and detects an exhausted limit.
//!
//! A driver opts in with `nodeAllocatableUpdatePeriodSeconds`, which needs MutableCSINodeAllocatableCount.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::storage::v1::{CSIDriver, CSIDriverSpec, VolumeAttachment};
use tokio::time::{Instant, sleep};

use super::names;
use super::node::CsiNodePublisher;
use super::registry::Drivers;
use crate::VolumeError;
use crate::api::with_timeout;
use crate::plan::CsiVolume;
use crate::watch_manager::{ObjectWatch, WatchManager};

/// Interval of the checks for due updates, and of an attachment that exceeds the limit.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Time for other volumes to detach before a pod is rejected. It is upstream's timeout for a pod's volumes.
const EXHAUSTED_MAX: Duration = Duration::from_secs(123);

/// Returns the interval at which a driver wants its attach limit to be read again.
pub(super) fn update_period(spec: &CSIDriverSpec) -> Option<Duration> {
    let seconds = spec
        .node_allocatable_update_period_seconds
        .filter(|seconds| *seconds > 0)?;
    Some(Duration::from_secs(seconds.unsigned_abs()))
}

/// The attach limits of the registered drivers.
pub(super) struct AttachLimits<'a> {
    pub drivers: &'a Drivers,
    pub publisher: CsiNodePublisher,
}

impl AttachLimits<'_> {
    /// Updates each driver's limit at its own interval. Never returns.
    pub(crate) async fn run(&self, infos: &WatchManager<CSIDriver>) {
        let mut known: BTreeMap<String, (Arc<ObjectWatch<CSIDriver>>, Instant)> = BTreeMap::new();
        loop {
            let registered = self.drivers.names();
            known.retain(|name, _| registered.contains(name));
            for name in registered {
                let (info, updated) = known
                    .entry(name.clone())
                    .or_insert_with(|| (infos.hold("", &name), Instant::now()));
                let Ok(Some(driver)) = info.get().await else { continue };
                if update_period(&driver.spec).is_some_and(|period| updated.elapsed() >= period) {
                    *updated = Instant::now();
                    self.update(&name).await;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns true if attaching a volume keeps failing because of the limit. The limit is then updated, so that the
    /// scheduler places the pod's replacement elsewhere.
    pub(crate) async fn is_exceeded_by(&self, volume: &CsiVolume) -> bool {
        let attachments = self.publisher.client.all::<VolumeAttachment>();
        let name = names::attachment(&volume.driver, &volume.handle, &self.publisher.node_name);
        let began = Instant::now();
        while with_timeout(attachments.get(&name)).await.is_ok_and(is_exhausted) {
            if began.elapsed() >= EXHAUSTED_MAX {
                self.update(&volume.driver).await;
                return true;
            }
            sleep(POLL_INTERVAL).await;
        }
        false
    }

    async fn update(&self, driver: &str) {
        if let Err(error) = Box::pin(self.try_update(driver)).await {
            tracing::warn!(driver, %error, "failed to update the CSINode");
        }
    }

    async fn try_update(&self, name: &str) -> Result<(), VolumeError> {
        let driver = self.drivers.get(name)?;
        let info = driver.info().await?;
        self.publisher.set_limit(name, &info).await
    }
}

fn is_exhausted(attachment: VolumeAttachment) -> bool {
    let code = attachment.status.and_then(|status| status.attach_error?.error_code);
    code == Some(tonic::Code::ResourceExhausted as i32)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_resource_exhausted_counts_as_the_attach_limit() {
        for (code, expected) in [(Some(8), true), (Some(13), false), (None, false)] {
            let status = json!({"attached": false, "attachError": {"errorCode": code}});
            let attachment = VolumeAttachment {
                status: serde_json::from_value(status).unwrap(),
                ..VolumeAttachment::default()
            };
            assert_eq!(is_exhausted(attachment), expected);
        }
    }
}
