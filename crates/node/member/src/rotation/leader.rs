//! The leader's part in key rotation: advances the phases, re-encrypts stored objects, and renews a CA that is about to
//! expire.
//!
//! Each step is derived from the chain alone, so a new leader continues where the previous one stopped.

use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use revoada_core::chain::AccessChange;
use revoada_core::rotation::{KeyKinds, KeyVersion, Phase, Rotation, Rotations, Step};
use tokio::time::Instant;

use super::{PAUSE, Rotator};
use crate::keys::NewKeys;

const DAY_S: u64 = 86_400;
/// The CA is renewed this long before it expires.
const RENEWAL_LEAD_S: u64 = 365 * DAY_S;
/// Grace period of an automatic CA renewal, longer than the lifetime of a kubeconfig.
const RENEWAL_GRACE_S: u64 = 120 * DAY_S;
/// If no replica supplies the added keys within this time, they were lost with their leader and are generated again.
const LOST_AFTER: Duration = Duration::from_secs(10);
/// Maximum time that a step waits for members without a replica. They catch up later, and a malicious one must not
/// block a rotation.
const NON_REPLICA_WAIT: Duration = Duration::from_secs(30);
/// Like [`NON_REPLICA_WAIT`], for a rotation without a grace period.
const NON_REPLICA_WAIT_IMMEDIATE: Duration = Duration::from_secs(2);
/// Interval between checks for objects to re-encrypt, and of the CA's expiry.
const IDLE_CHECK: Duration = Duration::from_secs(600);
/// Delay after a failure.
const RETRY: Duration = Duration::from_secs(2);
const COMPACT_DEADLINE: Duration = Duration::from_secs(10);

/// The moment at which the leader first saw a phase, on both clocks.
#[derive(Clone, Copy)]
struct Moment {
    instant: Instant,
    unix_ms: u64,
}

impl Moment {
    fn now(unix_ms: u64) -> Self {
        Self {
            instant: Instant::now(),
            unix_ms,
        }
    }

    /// Returns the age of a phase that began at `since_ms`. It does not read the wall clock again, because a jump must
    /// neither drop keys that clients still use, nor keep old ones valid.
    fn age_of(self, since_ms: u64) -> Duration {
        Duration::from_millis(self.unix_ms.saturating_sub(since_ms)) + self.instant.elapsed()
    }
}

impl Rotator {
    pub(super) async fn lead(&self) {
        let mut leadership = self.member.watch_leadership();
        loop {
            let term = *leadership.borrow_and_update();
            let changed = match term {
                Some(term) => tokio::select! {
                    changed = leadership.wait_for(|now| *now != Some(term)) => changed.map(drop),
                    () = self.lead_term(term) => return,
                },
                None => leadership.changed().await,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    async fn lead_term(&self, term: u64) {
        let mut view = self.member.watch_membership_view();
        let mut seen = None;
        let mut since = Moment::now(self.member.clock().unix_ms());
        let mut last_error = String::new();
        loop {
            let rotations = view.borrow_and_update().state().rotations();
            if seen.replace(rotations.version) != Some(rotations.version) {
                since = Moment::now(self.member.clock().unix_ms());
            }
            let pause = match rotations.under_way() {
                Some(rotation) => self.advance(&rotations, rotation, term, since).await,
                None => self.maintain(&rotations, term).await,
            };
            let pause = pause.unwrap_or_else(|error| {
                let error = format!("{error:#}");
                if std::mem::replace(&mut last_error, error.clone()) != error {
                    tracing::warn!(error, "failed to rotate keys or re-encrypt stored objects; retrying");
                }
                RETRY
            });
            tokio::select! {
                stopped = async { view.wait_for(|view| view.state().rotations() != rotations).await.is_err() } => if stopped { return },
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Takes the next step if it is due. Returns the delay until the next check.
    async fn advance(&self, rotations: &Rotations, rotation: Rotation, term: u64, seen: Moment) -> Result<Duration> {
        let waited = seen.instant.elapsed();
        let version = rotations.version;
        let is_lost = rotation.phase == Phase::Added && !self.has(&version) && waited > LOST_AFTER;
        if rotation.phase == Phase::Requested || is_lost {
            return self.add(rotations.settled, rotation.keys).await.map(|()| PAUSE);
        }
        let behind = self.behind(version).await;
        let patience = if rotation.grace_s == 0 {
            NON_REPLICA_WAIT_IMMEDIATE
        } else {
            NON_REPLICA_WAIT
        };
        if !behind.replicas.is_empty() || (!behind.others.is_empty() && waited < patience) {
            return Ok(PAUSE);
        }
        let reencrypts = rotation.phase == Phase::Switched && rotation.keys.encryption;
        if reencrypts && !self.reencrypt(term).await? {
            return Ok(PAUSE);
        }
        let grace = Duration::from_secs(rotation.grace_s.into());
        let left = grace.saturating_sub(seen.age_of(rotation.since_ms));
        if !left.is_zero() {
            return Ok(left.min(IDLE_CHECK));
        }
        if reencrypts {
            self.compact(term).await?;
        }
        let (step, reason) = match rotation.phase {
            Phase::Added => (Step::Switch(version.id), "the replicas have the new keys"),
            _ => (Step::Drop(version.id), "the new keys are in use"),
        };
        self.record(step, reason).await.map(|()| PAUSE)
    }

    async fn add(&self, settled: KeyVersion, kinds: KeyKinds) -> Result<()> {
        let current = self
            .key_store
            .keys()
            .filter(|opened| opened.stored.info.version().reaches(&settled));
        let current = current.context("the leader does not have the cluster's current keys yet")?;
        let (cluster, now_ms) = (self.member.cluster().short(), self.member.clock().unix_ms());
        let keys = NewKeys::generate(kinds, &current.authority, &cluster, now_ms)?;
        let step = Step::Add(keys.id()?);
        *self.made.lock() = Some(keys);
        self.record(step, "made by the leader").await
    }

    /// Between rotations, renews an expiring CA and re-encrypts objects. Returns the delay until the next check.
    async fn maintain(&self, rotations: &Rotations, term: u64) -> Result<Duration> {
        let Some(opened) = self.key_store.keys().filter(|_| self.has(&rotations.version)) else {
            return Ok(RETRY);
        };
        if let Some(grace_s) = renewal_grace_s(opened.authority.not_after_ms(), self.member.clock().unix_ms()) {
            tracing::warn!(grace_s, "the cluster's CA expires within a year; rotating it");
            let keys = KeyKinds {
                ca: true,
                ..KeyKinds::default()
            };
            self.record(Step::Request { keys, grace_s }, "the CA expires within a year")
                .await?;
        }
        let is_needed = self.encrypts_more || rotations.version.generation > 0;
        Ok(if is_needed && !self.reencrypt(term).await? {
            RETRY
        } else {
            IDLE_CHECK
        })
    }

    /// Re-encrypts stored objects with the current key. Returns true if none needed it.
    async fn reencrypt(&self, term: u64) -> Result<bool> {
        let Some(server) = self.local.server() else {
            return Ok(false);
        };
        let count = server
            .storage()
            .reencrypt(term)
            .await
            .map_err(|status| anyhow!("{status}"))?;
        if count > 0 {
            tracing::info!(count, "re-encrypted stored objects");
        }
        Ok(count == 0)
    }

    /// Compacts the store, because old revisions hold objects encrypted with the old key.
    async fn compact(&self, term: u64) -> Result<()> {
        let server = self.local.server().context("this member's replica is not open")?;
        let client = server.storage().client();
        let revision = client.store.revision();
        if revision > client.store.compacted() {
            client.compact(revision, Some(term), COMPACT_DEADLINE).await?;
        }
        Ok(())
    }

    async fn record(&self, step: Step, reason: &str) -> Result<()> {
        Ok(self
            .member
            .change_access(AccessChange::KeyRotation { step }, reason)
            .await?)
    }
}

/// Returns the grace period if the CA is due for renewal. An expired CA is left to the operator: a wrong clock is the
/// likelier cause, and must not invalidate every kubeconfig.
fn renewal_grace_s(not_after_ms: u64, now_ms: u64) -> Option<u32> {
    let left_s = not_after_ms.checked_sub(now_ms)? / 1000;
    (left_s < RENEWAL_LEAD_S).then(|| (left_s / 3).min(RENEWAL_GRACE_S) as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn phase_ages_on_the_monotonic_clock_once_it_is_seen() {
        let seen = Moment::now(100_000);
        tokio::time::advance(Duration::from_secs(7)).await;
        assert_eq!(seen.age_of(40_000).as_secs(), 67);
        assert_eq!(seen.age_of(u64::MAX).as_secs(), 7, "a wrong clock has dated it");
    }

    #[test]
    fn ca_is_renewed_in_its_last_year_with_grace_before_expiry() {
        let at = |days_left: i64| renewal_grace_s(4000 * DAY_S * 1000, (4000 - days_left) as u64 * DAY_S * 1000);
        let days = [3650, 365, 364, 30, -1].map(|left| at(left).map(|grace_s| u64::from(grace_s) / DAY_S));
        assert_eq!(days, [None, None, Some(120), Some(10), None]);
    }
}
