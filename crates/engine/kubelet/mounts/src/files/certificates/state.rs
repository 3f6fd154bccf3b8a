//! The state of one `podCertificate` source, and the files that follow from it.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use k8s_openapi::api::core::v1::PodCertificateProjection;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

/// Maximum delay of a refresh, so that certificates that were issued together are not requested together again.
const JITTER_MAX: SignedDuration = SignedDuration::from_mins(5);
/// Time after which a refresh that has not succeeded is reported.
const OVERDUE_AFTER: SignedDuration = SignedDuration::from_mins(10);

/// The state of a source. It has no `Debug`, because it holds a private key.
#[derive(Clone)]
pub(super) enum State {
    /// This kubelet has had no certificate yet. Holds the error of the last attempt, if any.
    Pending(Option<String>),
    /// It stays so while a refresh is under way, even after the expiry.
    Issued(Arc<Credential>),
    /// Final for the pod, as upstream.
    Refused(Refusal),
}

/// A private key and its certificate chain, in PEM.
pub(super) struct Credential {
    key: String,
    chain: String,
    pub refresh_at: Timestamp,
    pub not_after: Timestamp,
}

/// A signer's refusal.
#[derive(Clone)]
pub(super) struct Refusal {
    pub outcome: Outcome,
    /// The condition's reason and message.
    pub detail: String,
}

/// The condition type of a refusal.
#[derive(Clone, Copy)]
pub(super) enum Outcome {
    Denied,
    Failed,
}

impl Outcome {
    /// Returns the Event reason.
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::Denied => "Denied",
            Self::Failed => "Failed",
        }
    }

    /// Returns the word in messages and metrics.
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Denied => "denied",
            Self::Failed => "failed",
        }
    }
}

impl State {
    /// Returns the label `state` of `kubelet_podcertificate_states`.
    pub(super) fn label(&self, now: Timestamp) -> &'static str {
        match self {
            Self::Pending(_) => "not_yet_issued",
            Self::Issued(credential) if now > credential.not_after => "expired",
            Self::Issued(credential) if now > credential.overdue_at() => "overdue_for_refresh",
            Self::Issued(_) => "fresh",
            Self::Refused(refusal) => refusal.outcome.word(),
        }
    }
}

impl Credential {
    pub(super) fn new(key: String, chain: String, begin_refresh_at: Timestamp, not_after: Timestamp) -> Self {
        let jitter_max = (not_after.duration_since(begin_refresh_at) / 2).clamp(SignedDuration::ZERO, JITTER_MAX);
        let share = (RandomState::new().hash_one(()) % 1000) as f64 / 1000.0;
        Self {
            key,
            chain,
            refresh_at: after(begin_refresh_at, jitter_max.mul_f64(share)),
            not_after,
        }
    }

    pub(super) fn overdue_at(&self) -> Timestamp {
        after(self.refresh_at, OVERDUE_AFTER)
    }

    /// Returns the contents of the files in [`paths`].
    pub(super) fn contents(&self) -> [String; 3] {
        [self.key.clone() + &self.chain, self.key.clone(), self.chain.clone()]
    }
}

/// Returns the paths of the credential bundle, the key and the chain, as far as the pod wants them.
pub(super) fn paths(projection: &PodCertificateProjection) -> [Option<&str>; 3] {
    [
        &projection.credential_bundle_path,
        &projection.key_path,
        &projection.certificate_chain_path,
    ]
    .map(|path| path.as_deref().filter(|path| !path.is_empty()))
}

fn after(time: Timestamp, duration: SignedDuration) -> Timestamp {
    time.saturating_add(duration).unwrap_or(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_is_fresh_then_overdue_then_expired() {
        let minute = |minutes: i64| Timestamp::from_second(60 * minutes).unwrap();
        let credential = Arc::new(Credential::new(String::new(), String::new(), minute(30), minute(60)));
        assert!((minute(30)..minute(35)).contains(&credential.refresh_at));
        let labels = [40, 46, 61].map(|minutes| State::Issued(credential.clone()).label(minute(minutes)));
        assert_eq!(labels, ["fresh", "overdue_for_refresh", "expired"]);
    }
}
