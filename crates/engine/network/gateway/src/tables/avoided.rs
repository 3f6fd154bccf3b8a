//! The address ranges that the member has told the data plane to avoid.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tokio::time::Instant;

use super::ranges::Ranges;

/// Time for which a list applies. The data plane outlives the member, which alone learns of a recovery.
const LIFETIME: Duration = Duration::from_secs(10);

/// The standing of an endpoint, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    Healthy,
    Degraded,
    Unreachable,
}

struct List {
    unreachable: Ranges,
    degraded: Ranges,
    expiry: Instant,
}

/// The member's latest list.
#[derive(Default)]
pub(crate) struct Avoided(ArcSwapOption<List>);

impl Avoided {
    /// Replaces the list. An invalid set of CIDRs counts as empty.
    pub(crate) fn set(&self, unreachable: &[String], degraded: &[String]) {
        let list = List {
            unreachable: Ranges::parse(unreachable).unwrap_or_default(),
            degraded: Ranges::parse(degraded).unwrap_or_default(),
            expiry: Instant::now() + LIFETIME,
        };
        let is_empty = unreachable.is_empty() && degraded.is_empty();
        self.0.store((!is_empty).then(|| Arc::new(list)));
    }

    /// Returns the ranks that apply now.
    pub(crate) fn ranks(&self) -> Ranks {
        let list = self.0.load();
        Ranks(list.as_ref().filter(|list| Instant::now() < list.expiry).cloned())
    }
}

/// A snapshot of [`Avoided`].
pub(crate) struct Ranks(Option<Arc<List>>);

impl Ranks {
    pub(crate) fn of(&self, endpoint: SocketAddr) -> Rank {
        match &self.0 {
            Some(list) if list.unreachable.contains(endpoint.ip()) => Rank::Unreachable,
            Some(list) if list.degraded.contains(endpoint.ip()) => Rank::Degraded,
            _ => Rank::Healthy,
        }
    }

    /// Returns the best rank that any of the endpoints has.
    pub(crate) fn best(&self, endpoints: &[SocketAddr]) -> Rank {
        let mut best = Rank::Unreachable;
        for endpoint in endpoints {
            best = best.min(self.of(*endpoint));
            if best == Rank::Healthy {
                break;
            }
        }
        best
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn list_expires_unless_it_is_repeated() {
        let (avoided, endpoint) = (Avoided::default(), SocketAddr::from(([192, 0, 2, 1], 80)));
        for _ in 0..2 {
            avoided.set(&["192.0.2.0/24".to_owned()], &["192.0.0.0/16".to_owned()]);
            tokio::time::advance(LIFETIME * 3 / 4).await;
            assert_eq!(avoided.ranks().of(endpoint), Rank::Unreachable);
        }
        tokio::time::advance(LIFETIME / 4).await;
        assert_eq!(avoided.ranks().of(endpoint), Rank::Healthy);
    }
}
