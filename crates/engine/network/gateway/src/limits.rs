//! Limits of the data plane, and the count of open connections.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// Open connections and UDP flows, in total and from one address.
const CONNECTIONS_MAX: usize = 32_768;
const CONNECTIONS_PER_ADDRESS_MAX: usize = 8_192;

/// Size of a request's line and headers.
pub(crate) const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Size of a response's status line and headers.
pub(crate) const RESPONSE_HEAD_BYTES_MAX: usize = 2 * HEAD_BYTES_MAX;
/// Worst-case work on the conditions of routes for one request. A worker serves the routes of all namespaces.
pub(crate) const MATCH_STEPS_MAX: usize = 64 << 20;
/// Time for a TLS handshake, or for the first bytes of a connection.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for a request's headers to arrive, which includes the wait on an idle connection.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for which a peer may acknowledge or accept no data.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for a connection to one endpoint.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of endpoints that are tried for one request or connection.
pub(crate) const ENDPOINTS_MAX: usize = 3;
/// Concurrent streams on an HTTP/2 connection.
pub(crate) const STREAMS_MAX: u32 = 128;
/// Number of requests that a client may cancel in [`HEAD_TIMEOUT`], beyond the number that it lets finish.
pub(crate) const CANCELS_MAX: u32 = 256;

/// Returns the address under which a client is counted. One IPv6 client has a whole /64.
pub(crate) fn client_key(client: IpAddr) -> IpAddr {
    match client {
        IpAddr::V6(ip) => IpAddr::V6((ip.to_bits() >> 64 << 64).into()),
        ip => ip,
    }
}

/// The number of open connections, by client address.
#[derive(Default)]
pub(crate) struct Connections(Mutex<(usize, HashMap<IpAddr, usize>)>);

/// Counts as one connection until it is dropped.
pub(crate) struct Permit(Arc<Connections>, IpAddr);

impl Connections {
    /// Counts a new connection, unless that would exceed a limit.
    pub(crate) fn admit(self: &Arc<Self>, client: IpAddr) -> Option<Permit> {
        let client = client_key(client);
        let (total, by_address) = &mut *self.0.lock();
        if *total >= CONNECTIONS_MAX || by_address.get(&client) >= Some(&CONNECTIONS_PER_ADDRESS_MAX) {
            return None;
        }
        *total += 1;
        *by_address.entry(client).or_default() += 1;
        Some(Permit(Arc::clone(self), client))
    }

    pub(crate) fn count(&self) -> usize {
        self.0.lock().0
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let (total, by_address) = &mut *self.0.0.lock();
        *total -= 1;
        match by_address.get_mut(&self.1) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(by_address.remove(&self.1)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_cannot_take_all_connections() {
        let connections = Arc::new(Connections::default());
        let admit = |client: &str| connections.admit(client.parse().unwrap());
        let permits: Vec<_> = (0..CONNECTIONS_MAX)
            .map_while(|host| admit(&format!("2001:db8::{host:x}")))
            .collect();
        assert_eq!(permits.len(), CONNECTIONS_PER_ADDRESS_MAX);
        assert!(admit("192.0.2.1").is_some());
        drop(permits);
        assert!(connections.0.lock().1.is_empty());
    }
}
