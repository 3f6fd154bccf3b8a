//! The client of a request, as its connection or a trusted proxy names it.

use std::net::{IpAddr, SocketAddr};

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::proxy::Client;
use crate::proxy::headers::{FORWARDED_FOR, FORWARDED_HOST, FORWARDED_PORT, FORWARDED_PROTO, REAL_IP, tokens};
use crate::tables::edge::Edge;
use crate::tables::ranges::Ranges;

/// Proxies that are looked past.
const PROXIES_MAX: usize = 32;

#[derive(Clone, Copy)]
pub(crate) struct Origin {
    pub ip: IpAddr,
    pub is_https: bool,
    /// The port that the client connected to.
    pub port: u16,
    /// True if the request comes from a proxy whose claims reach the backend.
    pub is_vouched: bool,
}

/// Headers that replace those which describe the connection.
pub(crate) type Vouched = Vec<(HeaderName, HeaderValue)>;

impl Origin {
    pub(crate) fn of(client: &Client, edge: &Edge, headers: &HeaderMap) -> (Self, Vouched) {
        let mut origin = Self {
            ip: client.address.ip(),
            is_https: client.tls_listener.is_some(),
            port: client.port,
            is_vouched: edge.claimants.contains(client.address.ip()),
        };
        let vouched = match edge.trusted.contains(origin.ip) {
            true => origin.believe(edge, headers),
            false => Vec::new(),
        };
        (origin, vouched)
    }

    pub(crate) fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    fn believe(&mut self, edge: &Edge, headers: &HeaderMap) -> Vouched {
        let (proxy, mut vouched) = (self.ip, Vouched::new());
        let mut set = |name: HeaderName, value: &[u8]| {
            if let Ok(value) = HeaderValue::from_bytes(value)
                && !value.is_empty()
            {
                vouched.push((name, value));
            }
        };
        if let Some(name) = &edge.client_header {
            let chain: Vec<&[u8]> = tokens(headers, name).collect();
            self.ip = last_untrusted(proxy, &chain, &edge.trusted);
            let (client, claimed) = (self.ip.to_string(), chain.join(&b", "[..]));
            set(name.clone(), client.as_bytes());
            set(REAL_IP, client.as_bytes());
            set(HeaderName::from_static("x-original-forwarded-for"), &claimed);
            let forwarded_for = match edge.full_forwarded_for && !claimed.is_empty() {
                true => format!("{}, {proxy}", String::from_utf8_lossy(&claimed)),
                false => client,
            };
            set(FORWARDED_FOR, forwarded_for.as_bytes());
        }
        if edge.forwarded_headers {
            let first = |name: HeaderName| std::str::from_utf8(tokens(headers, &name).next()?).ok();
            match first(FORWARDED_PROTO).map(str::to_ascii_lowercase).as_deref() {
                Some("https" | "wss") => (self.is_https, self.port) = (true, 443),
                Some("http" | "ws") => (self.is_https, self.port) = (false, 80),
                _ => {}
            }
            self.port = first(FORWARDED_PORT)
                .and_then(|port| port.parse().ok())
                .unwrap_or(self.port);
            set(FORWARDED_PROTO, self.scheme().as_bytes());
            set(FORWARDED_PORT, self.port.to_string().as_bytes());
            set(FORWARDED_HOST, first(FORWARDED_HOST).unwrap_or_default().as_bytes());
        }
        vouched
    }
}

/// Follows the chain from its end for as long as trusted proxies wrote it.
fn last_untrusted(mut client: IpAddr, chain: &[&[u8]], trusted: &Ranges) -> IpAddr {
    for entry in chain.iter().rev().take(PROXIES_MAX) {
        let text = std::str::from_utf8(entry).unwrap_or_default();
        let with_port = text.parse::<SocketAddr>().map(|address| address.ip());
        match with_port.or_else(|_| text.parse::<IpAddr>()) {
            Ok(next) if trusted.contains(client) => client = next.to_canonical(),
            _ => break,
        }
    }
    client
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn entries_before_the_first_proxy_do_not_count(claimed in r"10\.0\.0\.[0-9]|.{0,8}") {
            let trusted = Ranges::parse(&["10.0.0.0/8".to_owned()]).unwrap();
            let chain = [claimed.as_str(), "192.0.2.7:4711", "10.0.0.2"].map(str::as_bytes);
            prop_assert_eq!(last_untrusted(IpAddr::from([10, 0, 0, 1]), &chain, &trusted).to_string(), "192.0.2.7");
        }
    }
}
