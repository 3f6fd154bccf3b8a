//! The use of one route by each client address, for its rate and connection limits.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engenho_gateway_config::ClientLimits;
use parking_lot::Mutex;

use crate::limits::client_key;

/// Clients that one route remembers.
const CLIENTS_MAX: usize = 8_192;

#[derive(Default)]
pub(crate) struct Usage {
    clients: Mutex<HashMap<IpAddr, Record>>,
    /// Held while a password is hashed, so that routes take turns. There is one for each [lane](crate::fairness::Lane).
    pub hashing: [tokio::sync::Mutex<()>; 2],
}

struct Record {
    open: u32,
    /// For each of the two rates, the time at which its leaky bucket is empty.
    drained: [Instant; 2],
}

/// Counts as a request in progress until it is dropped.
pub(crate) struct Slot(Arc<Usage>, IpAddr);

impl Usage {
    /// Counts a request, unless that would exceed a limit.
    pub(crate) fn admit(self: &Arc<Self>, limits: &ClientLimits, client: IpAddr, now: Instant) -> Option<Slot> {
        let (client, mut clients) = (client_key(client), self.clients.lock());
        if clients.len() >= CLIENTS_MAX && !clients.contains_key(&client) {
            clients.retain(|_, record| record.open > 0 || record.drained.iter().any(|at| *at > now));
            if clients.len() > CLIENTS_MAX / 4 * 3 {
                clients.retain(|_, record| record.open > 0);
            }
            if clients.len() >= CLIENTS_MAX {
                return None;
            }
        }
        let record = clients.entry(client).or_insert(Record {
            open: 0,
            drained: [now; 2],
        });
        let mut drained = record.drained;
        for (at, (limit, seconds)) in drained
            .iter_mut()
            .zip([(limits.per_second, 1), (limits.per_minute, 60)])
        {
            let Some((rate, burst)) = limit else { continue };
            let (interval, backlog) = (
                Duration::from_secs(seconds) / rate.max(1),
                at.saturating_duration_since(now),
            );
            if backlog > interval * burst {
                return None;
            }
            *at = now + backlog + interval;
        }
        if limits.connections.is_some_and(|max| record.open >= max) {
            return None;
        }
        record.drained = drained;
        record.open += 1;
        Some(Slot(Arc::clone(self), client))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(record) = self.0.clients.lock().get_mut(&self.1) {
            record.open -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_gets_its_burst_and_then_the_rate() {
        let (usage, start) = (Arc::new(Usage::default()), Instant::now());
        let limits = ClientLimits {
            connections: Some(1),
            per_second: Some((2, 10)),
            ..ClientLimits::default()
        };
        let admit = |host: u8, seconds: u64| {
            usage.admit(
                &limits,
                IpAddr::from([192, 0, 2, host]),
                start + Duration::from_secs(seconds),
            )
        };
        let admitted = |host: u8, seconds: u64| (0..50).filter(|_| admit(host, seconds).is_some()).count();
        assert_eq!([admitted(1, 0), admitted(2, 0), admitted(1, 1)], [11, 11, 2]);
        let open = admit(3, 1);
        assert_eq!(admitted(3, 1), 0);
        drop(open);
        assert_eq!(admitted(3, 1), 10);
    }
}
