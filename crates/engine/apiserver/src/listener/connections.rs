//! Limits on open connections: in total, and for each source address.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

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
    by_source: HashMap<IpAddr, usize>,
    logged: Option<Instant>,
}

/// Counts as one open connection until dropped.
pub(super) struct Permit(Arc<Connections>, IpAddr);

impl Connections {
    pub fn new(total_max: usize, per_source_max: usize) -> Arc<Self> {
        Arc::new(Self {
            total_max,
            per_source_max,
            state: Mutex::default(),
        })
    }

    /// Returns `None` if a limit is reached. The total limit does not apply to loopback, so a local administrator can
    /// always connect.
    pub fn admit(self: &Arc<Self>, address: IpAddr) -> Option<Permit> {
        let source = match address.to_canonical() {
            address if address.is_loopback() => Ipv4Addr::LOCALHOST.into(),
            address => address,
        };
        let mut state = self.state.lock();
        let (total, from_source) = (state.total, state.by_source.get(&source).copied().unwrap_or(0));
        if from_source >= self.per_source_max || (total >= self.total_max && !source.is_loopback()) {
            if state.logged.is_none_or(|at| at.elapsed() > LOG_INTERVAL) {
                state.logged = Some(Instant::now());
                tracing::warn!(%source, from_source, total, "too many API connections; closing new ones");
            }
            return None;
        }
        state.total += 1;
        state.by_source.insert(source, from_source + 1);
        Some(Permit(Arc::clone(self), source))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.total -= 1;
        if let Entry::Occupied(mut count) = state.by_source.entry(self.1) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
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
        assert!(admit("10.0.0.3").is_none());
        let local = [admit("127.0.0.1").unwrap(), admit("::1").unwrap()];
        assert!(admit("127.0.0.2").is_none());
        drop((held, other, local));
        assert!(connections.state.lock().by_source.is_empty());
        assert!(admit("10.0.0.1").is_some());
    }
}
