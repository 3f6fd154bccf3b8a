//! Port allocation of development clusters that start at the same time.
//!
//! A port is free for a while between the probe and the member's start, and again when a member restarts. So a cluster
//! also binds an abstract Unix socket for each port, which other clusters of any user respect.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixDatagram};

use engenho_cli::output::CommandError;

/// One member's addresses, all on loopback.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ports {
    /// API (TCP).
    pub api: SocketAddr,
    /// Mesh (UDP).
    pub mesh: SocketAddr,
    /// Metrics (TCP).
    pub metrics: SocketAddr,
}

/// The ports of one cluster, which are released on drop.
#[derive(Default)]
pub(crate) struct PortClaims(Vec<UnixDatagram>);

fn at(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

fn claim(port: u16) -> Option<UnixDatagram> {
    UnixDatagram::bind_addr(&UnixAddr::from_abstract_name(format!("engenho-dev-port-{port}")).ok()?).ok()
}

fn exhausted(base: u16) -> CommandError {
    CommandError::failed(
        format!("not enough free ports at or above {base}"),
        "choose a lower --base-port, or fewer --nodes",
    )
}

impl PortClaims {
    /// Claims three consecutive free ports per member, starting at `base`.
    pub(crate) fn members(&mut self, count: usize, base: u16) -> Result<Vec<Ports>, CommandError> {
        let free = (base..u16::MAX - 2).step_by(3).filter_map(|first| {
            let claims = [claim(first)?, claim(first + 1)?, claim(first + 2)?];
            let (api, mesh, metrics) = (at(first), at(first + 1), at(first + 2));
            TcpListener::bind(api).ok()?;
            UdpSocket::bind(mesh).ok()?;
            TcpListener::bind(metrics).ok()?;
            self.0.extend(claims);
            Some(Ports { api, mesh, metrics })
        });
        let found = Vec::from_iter(free.take(count));
        match found.len() == count {
            true => Ok(found),
            false => Err(exhausted(base)),
        }
    }

    /// Listens on the first free port from `base` on that is not in `avoided`.
    pub(crate) fn listen(&mut self, base: u16, avoided: &[u16]) -> Result<TcpListener, CommandError> {
        let mut candidates = (base..=u16::MAX).filter(|port| !avoided.contains(port));
        let found = candidates.find_map(|port| Some((claim(port)?, TcpListener::bind(at(port)).ok()?)));
        let (claim, listener) = found.ok_or_else(|| exhausted(base))?;
        self.0.push(claim);
        Ok(listener)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_that_are_in_use_or_claimed_are_skipped() {
        let (_taken, port) = loop {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let port = listener.local_addr().unwrap().port();
            if (1024..60_000).contains(&port) {
                break (listener, port);
            }
        };
        let (mut one, mut other) = (PortClaims::default(), PortClaims::default());
        let (first, second) = (one.members(3, port).unwrap(), other.members(3, port).unwrap());
        assert!(
            first
                .iter()
                .all(|ports| ports.api.port() > port && !second.contains(ports))
        );
        let relay = other.listen(first[0].api.port(), &[]).unwrap().local_addr().unwrap();
        assert!(relay.port() > first[0].metrics.port());
        assert!(one.members(3, 65_530).is_err());
    }
}
