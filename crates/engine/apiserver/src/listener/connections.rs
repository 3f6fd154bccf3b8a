//! Limits on open connections: in total, and for each source address.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Minimum interval between log lines about rejected connections.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Counts open connections.
pub(super) struct Connections {
    total_max: usize,
    per_source_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    total: usize,
    next_id: u64,
    /// The connections of each source, oldest first.
    by_source: BTreeMap<IpAddr, BTreeMap<u64, CancellationToken>>,
    logged: Option<Instant>,
}

impl State {
    fn remove(&mut self, source: IpAddr, id: u64) -> Option<CancellationToken> {
        let open = self.by_source.get_mut(&source)?;
        let evicted = open.remove(&id)?;
        if open.is_empty() {
            self.by_source.remove(&source);
        }
        self.total -= 1;
        Some(evicted)
    }

    /// Evicts the newest connection of the source that has the most, if that is more than `count`.
    fn evict_above(&mut self, count: usize) -> Option<()> {
        let remote = self.by_source.iter().filter(|(source, _)| !source.is_loopback());
        let (source, open) = remote.max_by_key(|(_, open)| open.len())?;
        let (newest, _) = open.last_key_value().filter(|_| open.len() > count)?;
        self.remove(*source, *newest)?.cancel();
        Some(())
    }
}

/// Counts as one open connection until dropped or evicted.
pub(super) struct Permit {
    connections: Arc<Connections>,
    source: IpAddr,
    id: u64,
    /// Cancelled when the connection must close, to make room for a source that has fewer.
    pub evicted: CancellationToken,
}

impl Connections {
    pub(crate) fn new(total_max: usize, per_source_max: usize) -> Arc<Self> {
        Arc::new(Self {
            total_max,
            per_source_max,
            state: Mutex::default(),
        })
    }

    /// Returns `None` if the source has reached its limit, or the total is reached and no other source has more. The
    /// total limit does not apply to loopback, so a local administrator can always connect.
    pub(crate) fn admit(self: &Arc<Self>, address: IpAddr) -> Option<Permit> {
        let source = match address.to_canonical() {
            address if address.is_loopback() => Ipv4Addr::LOCALHOST.into(),
            address => address,
        };
        let mut state = self.state.lock();
        let total = state.total;
        let from_source = state.by_source.get(&source).map_or(0, BTreeMap::len);
        let is_full = total >= self.total_max && !source.is_loopback();
        if from_source >= self.per_source_max || (is_full && state.evict_above(from_source + 1).is_none()) {
            if state.logged.is_none_or(|at| at.elapsed() > LOG_INTERVAL) {
                state.logged = Some(Instant::now());
                tracing::warn!(%source, from_source, total, "too many API connections; closing new ones");
            }
            return None;
        }
        state.total += 1;
        state.next_id += 1;
        let id = state.next_id;
        let evicted = CancellationToken::new();
        state.by_source.entry(source).or_default().insert(id, evicted.clone());
        Some(Permit {
            connections: Arc::clone(self),
            source,
            id,
            evicted,
        })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.connections.state.lock().remove(self.source, self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_source_cannot_take_all_connections() {
        let connections = Connections::new(3, 2);
        let admit = |address: &str| connections.admit(address.parse().unwrap());
        let held = [admit("10.0.0.1").unwrap(), admit("::ffff:10.0.0.1").unwrap()];
        assert!(admit("10.0.0.1").is_none());
        let other = admit("10.0.0.2").unwrap();
        assert!(admit("10.0.0.2").is_none());
        let late = admit("10.0.0.3").unwrap();
        assert_eq!(held.each_ref().map(|it| it.evicted.is_cancelled()), [false, true]);
        assert!(admit("10.0.0.4").is_none());
        let local = [admit("127.0.0.1").unwrap(), admit("::1").unwrap()];
        assert!(admit("127.0.0.2").is_none());
        drop((held, other, late, local));
        assert_eq!(connections.state.lock().total, 0);
        assert!(connections.state.lock().by_source.is_empty());
        assert!(admit("10.0.0.1").is_some());
    }
}
