//! Creation and rotation of the seed of generated values.
//!
//! The seed and the record of its rotation are one Secret, so a change of leader cannot rotate twice. It has no owner:
//! a SecretSource that is deleted and applied again gets its old values. A seed that is lost is not replaced, because
//! databases and other systems still expect its values. The source's status shows that it had a seed, and so does each
//! Secret that was resolved with it, in case the source was applied again too.

use std::collections::BTreeSet;
use std::time::Duration;

use engenho_apimachinery::json::text;
use engenho_apimachinery::time;
use engenho_apiserver::{ApiServer, object};
use engenho_controller_runtime::{ControlError, Key};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use serde_json::{Value, json};

use super::Cofre;
use crate::generate::{Generator, ROTATE, SEED_KEY, seed_name};
use crate::reference::{self, annotation};

const ROTATED_AT: &str = "cofre.engenho.io/rotated-at";

/// Annotation of a Secret with the generating sources that it was resolved with, separated by commas.
pub(crate) const GENERATORS: &str = "cofre.engenho.io/generators";

/// Returns the start of the current period. A rotation that is more than a period ahead was dated by a wrong clock, and
/// would hold up the next one for as long as that clock was ahead.
fn period_start_ms(rotated_ms: u64, period: Option<Duration>, now_ms: u64) -> u64 {
    let ahead = Duration::from_millis(rotated_ms.saturating_sub(now_ms));
    match period {
        Some(period) if ahead > period => now_ms,
        _ => rotated_ms,
    }
}

/// Returns the sources whose generated values a Secret has had, and still refers to.
pub(crate) fn used_by(secret: &Secret) -> BTreeSet<String> {
    let recorded = annotation(&secret.metadata, GENERATORS);
    if recorded.is_empty() || !reference::is_enabled(secret) {
        return BTreeSet::new();
    }
    &BTreeSet::from_iter(recorded.split(',').map(str::to_owned)) & &reference::sources(secret)
}

pub(crate) struct SeedState {
    pub rotated_at: Option<String>,
    pub due_in: Option<Duration>,
    /// True if the source had a seed, and its Secret is gone.
    pub is_missing: bool,
}

impl Cofre {
    /// `is_used` is true if a Secret has had values of the source.
    pub(super) async fn sync_seed(
        &self,
        source: &Value,
        generator: &Generator,
        is_used: bool,
    ) -> Result<SeedState, ControlError> {
        let key = Key::new(object::namespace(source), &seed_name(object::name(source)));
        self.depend_on(&key.namespace, &key.name);
        let (now_ms, period) = (self.context.now_unix_ms(), generator.period().unwrap_or_default());
        let request = text(&source["metadata"]["annotations"][ROTATE]);
        let mut new = json!({
            "apiVersion": "v1", "kind": "Secret",
            "metadata": {"name": &*key.name, "annotations": {ROTATE: request, ROTATED_AT: time::seconds(now_ms)}},
            "data": {SEED_KEY: ByteString(ApiServer::of(&self.context.deps.api).loopback().random_key().into())},
        });
        let had = source["status"]["rotatedAt"].as_str();
        let seed = match had {
            Some(_) => self.context.cache.get::<Secret>(&key),
            // The cache may still have a deleted seed, which a new source would record and then report as lost.
            None => self.objects.get::<Secret>(&key).await?.map(Into::into),
        };
        match seed {
            None if is_used || had.is_some() => {
                return Ok(SeedState {
                    rotated_at: had.map(str::to_owned),
                    due_in: None,
                    is_missing: true,
                });
            }
            None => drop(
                self.objects
                    .client()
                    .create(&format!("/api/v1/namespaces/{}/secrets", key.namespace), &new)
                    .await?,
            ),
            Some(seed) => {
                let created_ms = seed
                    .metadata
                    .creation_timestamp
                    .as_ref()
                    .map_or(0, engenho_controller_runtime::times::unix_ms);
                let recorded_ms = time::parse(annotation(&seed.metadata, ROTATED_AT)).unwrap_or(created_ms);
                let rotated_ms = period_start_ms(recorded_ms, period, now_ms);
                let due_in = period
                    .map(|period| period.saturating_sub(Duration::from_millis(now_ms.saturating_sub(rotated_ms))));
                let handled = seed.metadata.annotations.as_ref().and_then(|all| all.get(ROTATE));
                let is_requested =
                    generator.may_rotate() && !request.is_empty() && handled.is_some_and(|handled| handled != request);
                if !is_requested && due_in != Some(Duration::ZERO) {
                    if rotated_ms != recorded_ms {
                        let patch = json!({"metadata": {"annotations": {ROTATED_AT: time::seconds(rotated_ms)}}});
                        self.objects.merge::<Secret>(&key, "", &patch).await?;
                    }
                    // A seed that was restored from its data alone is not rotated for an old request.
                    if handled.is_none() {
                        let patch = json!({"metadata": {"annotations": {ROTATE: request}}});
                        self.objects.merge::<Secret>(&key, "", &patch).await?;
                    }
                    return Ok(SeedState {
                        rotated_at: Some(time::seconds(rotated_ms)),
                        due_in,
                        is_missing: false,
                    });
                }
                new["metadata"]["resourceVersion"] = json!(seed.metadata.resource_version);
                self.objects.merge::<Secret>(&key, "", &new).await?;
            }
        }
        Ok(SeedState {
            rotated_at: Some(time::seconds(now_ms)),
            due_in: period,
            is_missing: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn period_restarts_after_a_rotation_from_the_future() {
        let period = Some(Duration::from_secs(10));
        let starts = [1_000, 60_000, 60_001].map(|rotated_ms| period_start_ms(rotated_ms, period, 50_000));
        assert_eq!(starts, [1_000, 60_000, 50_000]);
        assert_eq!(period_start_ms(60_001, None, 50_000), 60_001);
    }
}
