//! The address of `ticket --dial`, for a machine that cannot reach members behind NAT.

use std::net::{Ipv6Addr, SocketAddr};

use engenho_admin::api::{Failure, FailureKind, TicketRequest};
use revoada::JoinDialer;
use revoada::quic::QuicJoinDialer;
use revoada_core::ticket::is_host_port;

const DEFAULT_MESH_PORT: u16 = 7443;

/// Checks an invitation, and resolves its address.
pub(crate) async fn invited_addresses(request: &TicketRequest, address: &str) -> Result<Vec<SocketAddr>, Failure> {
    let usage = |message: String| Failure {
        kind: FailureKind::Usage,
        message,
    };
    if request.uses != 1 {
        return Err(usage("--dial admits one machine: omit --uses".to_owned()));
    }
    let invalid = |cause: &str| {
        usage(format!(
            "invalid --dial {address:?} ({cause}): give the new machine's public address as HOST or HOST:PORT"
        ))
    };
    let full = with_port(address).ok_or_else(|| invalid("not an address"))?;
    let mut found = QuicJoinDialer.resolve(&full).await.map_err(|error| invalid(&error))?;
    found.retain(|found| !found.ip().is_unspecified() && !found.ip().is_multicast());
    match found.is_empty() {
        true => Err(invalid("not the address of one machine")),
        false => Ok(found),
    }
}

fn with_port(address: &str) -> Option<String> {
    let with_default = match address.parse::<Ipv6Addr>() {
        Ok(ip) => format!("[{ip}]:{DEFAULT_MESH_PORT}"),
        Err(_) => format!("{address}:{DEFAULT_MESH_PORT}"),
    };
    [address.to_owned(), with_default]
        .into_iter()
        .find(|full| is_host_port(full))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dial_address_gets_the_default_port() {
        for (given, full) in [
            ("vm", "vm:7443"),
            ("vm:9", "vm:9"),
            ("fd00::1", "[fd00::1]:7443"),
            ("[fd00::1]", "[fd00::1]:7443"),
        ] {
            assert_eq!(with_port(given).as_deref(), Some(full));
        }
        for given in ["", "vm:", "vm:0", "vm:70000", "https://vm", "v m"] {
            assert_eq!(with_port(given), None, "{given}");
        }
    }
}
