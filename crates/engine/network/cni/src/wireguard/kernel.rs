//! Configuration of the kernel's WireGuard over generic netlink.

use std::io;
use std::time::{Duration, SystemTime};

use data_encoding::BASE64;
use foundation::task;
use ipnet::IpNet;
use nl_wireguard::{
    WireguardError, WireguardHandle, WireguardIpAddress, WireguardParsed, WireguardParsedPeerFlags, WireguardPeerParsed,
};

use super::plan::{Device, ObservedPeer, PeerUpdate, Update};
use super::{CONNECTED_S, INTERFACE, KEEPALIVE_S, Key, NAT_KEEPALIVE_S};
use crate::error::Error;

/// Returns the state of the device.
pub(super) async fn read() -> Result<Device, Error> {
    let device = open()?.get_by_name(INTERFACE).await.map_err(failed)?;
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let observed = |peer: WireguardPeerParsed| {
        let ranges = peer.allowed_ips.iter().flatten();
        let ranges = ranges.filter_map(|range| IpNet::new(range.ip_addr, range.prefix_length).ok());
        let is_recent = |at: Duration| now.saturating_sub(at).as_secs() < CONNECTED_S;
        Some(ObservedPeer {
            key: decode(peer.public_key.as_deref()?)?,
            ranges: ranges.collect(),
            endpoint: peer.endpoint,
            is_connected: peer.last_handshake.is_some_and(is_recent),
        })
    };
    Ok(Device {
        public_key: device.public_key.as_deref().and_then(decode),
        port: device.listen_port.unwrap_or_default(),
        peers: device.peers.into_iter().flatten().filter_map(observed).collect(),
    })
}

/// Configures the device. Sessions survive if the key and port are unchanged.
pub(super) async fn write(private_key: Key, port: u16, update: Update) -> Result<(), Error> {
    let removed = update.remove.iter();
    let removed = removed.map(|key| WireguardPeerParsed::remove(&BASE64.encode(key)));
    let mut device = WireguardParsed::default();
    device.iface_name = Some(INTERFACE.to_owned());
    device.private_key = Some(BASE64.encode(&private_key));
    device.listen_port = Some(port);
    device.peers = Some(removed.chain(update.set.iter().map(peer)).collect());
    open()?.set(device).await.map_err(failed)
}

fn peer(update: &PeerUpdate) -> WireguardPeerParsed {
    let allowed = |range: &IpNet| WireguardIpAddress {
        ip_addr: range.network(),
        prefix_length: range.prefix_len(),
        flags: None,
    };
    let mut peer = WireguardPeerParsed::default();
    peer.public_key = Some(BASE64.encode(&update.key));
    peer.endpoint = update.endpoint;
    peer.persistent_keepalive = Some(if update.crosses_nat {
        NAT_KEEPALIVE_S
    } else {
        KEEPALIVE_S
    });
    peer.allowed_ips = Some(update.ranges.iter().map(allowed).collect());
    peer.flags = Some(vec![WireguardParsedPeerFlags::ReplaceAllowedIps]);
    peer
}

/// Opens a socket. Its task ends when the handle is dropped.
fn open() -> Result<WireguardHandle, Error> {
    let (connection, handle, _) =
        nl_wireguard::new_connection().map_err(|error| Error::kernel("open a generic netlink socket", error))?;
    task::isolated("WireGuard netlink connection", connection).spawn();
    Ok(handle)
}

fn decode(text: &str) -> Option<Key> {
    BASE64.decode(text.as_bytes()).ok()?.try_into().ok()
}

/// Converts an error, omitting the request that the library's own message quotes.
fn failed(error: WireguardError) -> Error {
    Error::kernel(
        format!("access WireGuard interface {INTERFACE}"),
        io::Error::other(error.msg),
    )
}
