//! The state of a certificate's order that outlives a leader: its backoff, and a certificate that is not yet delivered.
//!
//! It is a Secret in kube-system, where the ordering namespace can neither read nor reset it.

use std::collections::BTreeSet;
use std::time::Duration;

use engenho_controller_runtime::Key;
use k8s_openapi::api::core::v1::Secret;
use serde::{Deserialize, Serialize};

use crate::names::SYSTEM;

pub(crate) const PREFIX: &str = "engenho-acme-order-";
pub(crate) const FIELD: &str = "order.json";
/// Delays after failed orders. Let's Encrypt allows five failures an hour for each name.
const BACKOFF_MIN: Duration = Duration::from_secs(60);
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(4 * 3_600);
/// Delays after a failure to store a certificate. These tries do not reach the server.
const DELIVERY_BACKOFF_MIN: Duration = Duration::from_secs(5);
const DELIVERY_BACKOFF_MAX: Duration = Duration::from_secs(300);
/// The time between certificates that stays below Let's Encrypt's five a week for one set of names.
pub(crate) const REISSUE_MS: u64 = 36 * 3_600_000;
/// The time for which state that no object uses is kept.
const KEEP_MS: u64 = 7 * 86_400_000;

/// An order that the server may have issued a certificate for.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Pending {
    pub directory: String,
    pub hosts: BTreeSet<String>,
    pub url: String,
    pub placed_unix_ms: u64,
    pub key_pem: String,
    /// `None` until it is downloaded.
    pub chain_pem: Option<String>,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Progress {
    /// A hash of the names and settings that the backoff applies to.
    pub terms: String,
    pub failures: u32,
    pub retry_unix_ms: u64,
    /// The time from which renewal information may cause another early renewal.
    pub early_from_unix_ms: u64,
    pub pending: Option<Pending>,
}

/// Returns the key of the state for a certificate's Secret.
pub(crate) fn key_of(secret: &Key) -> Key {
    let hash = blake3::hash(secret.to_string().as_bytes()).to_hex();
    Key::new(SYSTEM, &format!("{PREFIX}{}", &hash[..32]))
}

impl Progress {
    pub(crate) fn read(stored: &Secret) -> Option<Self> {
        serde_json::from_slice(&stored.data.as_ref()?.get(FIELD)?.0).ok()
    }

    /// Ends the backoff if the terms have changed, and drops a certificate with a name that the order no longer has.
    pub(crate) fn adapt(&mut self, terms: String, directory: &str, hosts: &BTreeSet<String>) {
        if self.terms != terms {
            (self.terms, self.failures, self.retry_unix_ms) = (terms, 0, 0);
        }
        self.pending
            .take_if(|pending| pending.directory != directory || !pending.hosts.is_subset(hosts));
    }

    pub(crate) fn has_certificate(&self) -> bool {
        self.pending.as_ref().is_some_and(|pending| pending.chain_pem.is_some())
    }

    pub(crate) fn fail(&mut self, retry_after: Option<Duration>, now_unix_ms: u64) {
        let (min, max, asked) = match self.has_certificate() {
            true => (DELIVERY_BACKOFF_MIN, DELIVERY_BACKOFF_MAX, Duration::ZERO),
            false => (BACKOFF_MIN, BACKOFF_MAX, retry_after.unwrap_or_default()),
        };
        let backoff = min.saturating_mul(3_u32.saturating_pow(self.failures)).min(max);
        self.failures = self.failures.saturating_add(1);
        self.retry_unix_ms = self
            .retry_unix_ms
            .max(now_unix_ms + backoff.max(asked).as_secs() * 1_000);
    }

    /// Returns whether nothing has used this state for long, or it is empty.
    pub(crate) fn is_stale(&self, now_unix_ms: u64) -> bool {
        let placed = self.pending.as_ref().map_or(0, |pending| pending.placed_unix_ms);
        let last = placed.max(self.retry_unix_ms).max(self.early_from_unix_ms);
        last.saturating_add(KEEP_MS) < now_unix_ms
    }

    /// Returns the rest of the backoff. One that is longer than any delay was set by a wrong clock, and has ended.
    pub(crate) fn backoff_ms(&mut self, now_unix_ms: u64) -> u64 {
        if self.retry_unix_ms > now_unix_ms + 2 * KEEP_MS {
            self.retry_unix_ms = 0;
        }
        self.retry_unix_ms.saturating_sub(now_unix_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_and_yields_to_a_longer_retry_after() {
        let mut progress = Progress::default();
        let delays = [None, Some(1), None, Some(86_400)].map(|seconds| {
            progress.fail(seconds.map(Duration::from_secs), 0);
            progress.backoff_ms(0) / 1_000
        });
        assert_eq!(delays, [60, 180, 540, 86_400]);
    }

    #[test]
    fn certificate_for_a_lost_name_is_not_delivered() {
        let hosts = |names: &str| BTreeSet::from_iter(names.split(' ').map(str::to_owned));
        let mut progress = Progress {
            pending: Some(Pending {
                directory: "d".to_owned(),
                hosts: hosts("a b"),
                url: String::new(),
                placed_unix_ms: 0,
                key_pem: String::new(),
                chain_pem: Some(String::new()),
            }),
            ..Progress::default()
        };
        progress.adapt("more".to_owned(), "d", &hosts("a b c"));
        assert!(progress.has_certificate());
        progress.adapt("fewer".to_owned(), "d", &hosts("a c"));
        assert!(!progress.has_certificate());
    }
}
