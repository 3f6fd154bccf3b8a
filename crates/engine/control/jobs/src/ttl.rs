//! TTL-after-finished controller: deletes finished Jobs after `ttlSecondsAfterFinished`.

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    Cache, ControlError, ControllerContext, Delete, Key, Propagation, Reconciler, Requeue, TypedClient, Watches, times,
};
use k8s_openapi::api::batch::v1::Job;

/// The TTL-after-finished controller.
pub(crate) struct TtlAfterFinished {
    context: ControllerContext,
    cache: Arc<Cache>,
    objects: TypedClient,
}

impl TtlAfterFinished {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            cache: context.cache.clone(),
            objects: context.client(Self::NAME),
        }
    }
}

/// Returns a Job's expiry in Unix milliseconds, if it has finished and has a TTL.
fn expires_unix_ms(job: &Job) -> Option<u64> {
    let ttl_s = job.spec.as_ref()?.ttl_seconds_after_finished?;
    let mut conditions = job.status.as_ref()?.conditions.iter().flatten();
    let last = conditions.find(|c| matches!(c.type_.as_str(), "Complete" | "Failed") && c.status == "True")?;
    let ended = times::unix_ms(last.last_transition_time.as_ref()?);
    Some(ended.saturating_add(u64::try_from(ttl_s).unwrap_or(0).saturating_mul(1000)))
}

impl Reconciler for TtlAfterFinished {
    const NAME: &'static str = "ttl-after-finished-controller";
    const WORKERS: usize = 2;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.watches::<Job>(|change, _| {
            let expiring = change.after.as_ref().filter(|job| expires_unix_ms(job).is_some());
            expiring.map(|_| change.key.clone()).into_iter().collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let job = self
            .cache
            .get::<Job>(key)
            .filter(|job| job.metadata.deletion_timestamp.is_none());
        let Some((job, expires)) = job.and_then(|job| expires_unix_ms(&job).map(|expires| (job, expires))) else {
            return Ok(Requeue::OnChange);
        };
        let wait_ms = expires.saturating_sub(self.context.now_unix_ms());
        if wait_ms > 0 {
            return Ok(Requeue::After(Duration::from_millis(wait_ms)));
        }
        // The resourceVersion precondition protects a Job whose TTL was just extended.
        let how = Delete {
            uid: job.metadata.uid.as_deref(),
            resource_version: job.metadata.resource_version.as_deref(),
            propagation: Some(Propagation::Foreground),
            ..Delete::default()
        };
        self.objects.delete::<Job>(key, &how).await?;
        Ok(Requeue::OnChange)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_finished_jobs_expire() {
        let condition = |name: &str, status: &str| json!([{"type": name, "status": status, "lastTransitionTime": "1970-01-01T00:01:00Z"}]);
        let table: [(Value, Value, Option<u64>); 5] = [
            (json!(10), condition("Complete", "True"), Some(70_000)),
            (json!(0), condition("Failed", "True"), Some(60_000)),
            (json!(10), condition("Suspended", "True"), None),
            (json!(10), condition("Complete", "False"), None),
            (Value::Null, condition("Complete", "True"), None),
        ];
        for (ttl, conditions, expected) in table {
            let job =
                json!({"spec": {"template": {}, "ttlSecondsAfterFinished": ttl}, "status": {"conditions": conditions}});
            let expires = expires_unix_ms(&serde_json::from_value(job.clone()).unwrap());
            assert_eq!(expires, expected, "{job}");
        }
    }
}
