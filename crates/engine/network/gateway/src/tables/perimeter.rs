//! The cluster's addresses and its mark, by which the gateway notices an outside name that leads back into it.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

use arc_swap::{ArcSwap, ArcSwapOption};
use http::HeaderValue;

/// One value serves all versions of the tables.
#[derive(Default)]
pub(crate) struct Perimeter {
    /// The endpoints of [`engenho_gateway_config::outside::CLUSTER_ADDRESSES`]. An older leader sends none.
    pub addresses: ArcSwap<BTreeSet<SocketAddr>>,
    /// The value on each request for an outside server. It is the same on all members, and no secret.
    pub mark: ArcSwapOption<HeaderValue>,
}

/// Returns the mark for a cluster's id.
pub(crate) fn mark_of(cluster: &[u8]) -> String {
    blake3::Hash::from(blake3::derive_key("engenho gateway mark", cluster)).to_hex()[..16].to_owned()
}

/// Returns the addresses of all of this host's interfaces.
pub fn host_addresses() -> io::Result<Vec<IpAddr>> {
    let all = nix::ifaddrs::getifaddrs()?.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
        v4.or(address.as_sockaddr_in6().map(|v6| v6.ip().into()))
    });
    Ok(all.collect())
}
