//! Listing, deletion and pinning of conntrack entries.
//!
//! NAT rules see only the first packet of a flow. UDP has no connection teardown, so a client that keeps sending from
//! one port keeps its first translation, even if that destination is gone. The conntrack entry must be deleted for new
//! rules to take effect.

use std::net::{IpAddr, SocketAddr};

use netlink_bindings::utils::find_attr;

use crate::address::{Protocol, Version};
use crate::wire::{self, Attributes, flag, flow, message};
use crate::{Error, Netlink};

/// Maximum size of the delete requests sent at once, in bytes.
const DELETE_BATCH_BYTES: usize = 64 << 10;

/// A conntrack tuple: the addresses of one direction of a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FlowTuple {
    pub source: SocketAddr,
    pub destination: SocketAddr,
}

/// A conntrack entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flow {
    /// The tuple of the first packet, before NAT.
    pub original: FlowTuple,
    /// The tuple of replies. Its source is the destination after DNAT.
    pub reply: FlowTuple,
    /// Encoded attributes that identify the entry to the kernel.
    handle: Vec<u8>,
    /// Encoded attributes that a copy needs. Only an established TCP connection has them.
    state: Option<Vec<u8>>,
}

impl Netlink {
    /// Lists the conntrack entries of an IP family and protocol.
    pub fn flows(&mut self, version: Version, protocol: Protocol) -> Result<Vec<Flow>, Error> {
        self.dump_flows(version, protocol, 0)
    }

    /// Lists the conntrack entries of an IP family and protocol that have seen no reply.
    pub fn unreplied_flows(&mut self, version: Version, protocol: Protocol) -> Result<Vec<Flow>, Error> {
        self.dump_flows(version, protocol, flow::SEEN_REPLY)
    }

    /// Lists the entries that have none of the status bits `without`.
    fn dump_flows(&mut self, version: Version, protocol: Protocol, without: u32) -> Result<Vec<Flow>, Error> {
        let mut request = Vec::new();
        let start = wire::begin(&mut request, message::FLOW_GET, flag::DUMP, 1, version.family(), 0);
        // Kernels before 5.8 ignore the filter and list all protocols.
        request.nest(flow::ORIGINAL, |out| {
            out.nest(flow::TUPLE_PROTOCOL, |out| {
                out.put(flow::PROTOCOL_NUMBER, &[protocol.number()]);
            });
        });
        request.nest(flow::FILTER, |out| {
            out.put(flow::FILTER_ORIGINAL, &flow::FILTER_PROTOCOL.to_ne_bytes());
        });
        if without != 0 {
            // Kernels before 5.15 ignore this filter.
            request.put_u32(flow::STATUS, 0);
            request.put_u32(flow::STATUS_MASK, without);
        }
        wire::end(&mut request, start);
        self.list("list conntrack entries", &request, |found, answer| {
            let status = wire::read_u32(answer.attributes(), flow::STATUS).unwrap_or_default();
            if answer.kind == message::FLOW_NEW && status & without == 0 {
                found.extend(read(answer.attributes(), protocol));
            }
        })
    }

    /// Deletes conntrack entries, so that their next packets are evaluated as new flows. Missing entries are ignored.
    pub fn delete_flows<'a>(&mut self, flows: impl IntoIterator<Item = &'a Flow>) -> Result<(), Error> {
        let mut flows = flows.into_iter().peekable();
        while flows.peek().is_some() {
            let mut requests = Vec::new();
            let mut sequence = 0;
            while requests.len() < DELETE_BATCH_BYTES {
                let Some(flow) = flows.next() else { break };
                sequence += 1;
                let family = Version::of(flow.original.source.ip()).family();
                let start = wire::begin(&mut requests, message::FLOW_DELETE, 0, sequence, family, 0);
                requests.extend_from_slice(&flow.handle);
                wire::end(&mut requests, start);
            }
            let refused = self.exchange(&requests, |_| {})?.refused;
            let wrong = refused
                .into_iter()
                .find(|refused| refused.source.kind() != std::io::ErrorKind::NotFound);
            if let Some(refused) = wrong {
                return Err(Error::Denied {
                    what: "delete a conntrack entry",
                    source: refused.source,
                });
            }
        }
        Ok(())
    }

    /// Replaces the entry of an established TCP connection by one with the same translation, made static. The kernel
    /// ends a masqueraded connection whose packets leave through another interface. Other flows are left alone.
    pub fn pin_flow(&mut self, flow: &Flow) -> Result<(), Error> {
        let Some(state) = &flow.state else { return Ok(()) };
        let FlowTuple { source, destination } = flow.original;
        let family = Version::of(source.ip()).family();
        let mut requests = Vec::new();
        let start = wire::begin(&mut requests, message::FLOW_DELETE, 0, 1, family, 0);
        requests.extend_from_slice(&flow.handle);
        wire::end(&mut requests, start);
        let start = wire::begin(&mut requests, message::FLOW_NEW, flag::CREATE, 2, family, 0);
        requests.nest(flow::ORIGINAL, |out| put_tcp_tuple(out, source, destination));
        requests.nest(flow::REPLY, |out| put_tcp_tuple(out, destination, source));
        requests.nest(flow::SOURCE_NAT, |out| put_nat(out, flow.reply.destination));
        requests.nest(flow::DESTINATION_NAT, |out| put_nat(out, flow.reply.source));
        requests.extend_from_slice(state);
        wire::end(&mut requests, start);
        match self.exchange(&requests, |_| {})?.refused.pop() {
            Some(refused) if refused.source.kind() != std::io::ErrorKind::NotFound => Err(Error::Denied {
                what: "replace a conntrack entry",
                source: refused.source,
            }),
            _ => Ok(()),
        }
    }
}

fn put_address(out: &mut Vec<u8>, [v4, v6]: [u16; 2], address: SocketAddr) {
    match address.ip() {
        IpAddr::V4(address) => out.put(v4, &address.octets()),
        IpAddr::V6(address) => out.put(v6, &address.octets()),
    }
}

fn put_tcp_tuple(out: &mut Vec<u8>, source: SocketAddr, destination: SocketAddr) {
    out.nest(flow::TUPLE_ADDRESSES, |out| {
        put_address(out, [flow::SOURCE_V4, flow::SOURCE_V6], source);
        put_address(out, [flow::DESTINATION_V4, flow::DESTINATION_V6], destination);
    });
    out.nest(flow::TUPLE_PROTOCOL, |out| {
        out.put(flow::PROTOCOL_NUMBER, &[Protocol::Tcp.number()]);
        out.put(flow::SOURCE_PORT, &source.port().to_be_bytes());
        out.put(flow::DESTINATION_PORT, &destination.port().to_be_bytes());
    });
}

fn put_nat(out: &mut Vec<u8>, to: SocketAddr) {
    put_address(out, [flow::NAT_ADDRESS_V4, flow::NAT_ADDRESS_V6], to);
    out.nest(flow::NAT_PORTS, |out| out.put(flow::NAT_PORT, &to.port().to_be_bytes()));
}

fn read_established(attributes: &[u8]) -> Option<Vec<u8>> {
    let tcp = find_attr(find_attr(attributes, flow::PROTOCOL_INFO)?, flow::INFO_TCP)?;
    if find_attr(tcp, flow::TCP_STATE)? != [flow::TCP_ESTABLISHED] {
        return None;
    }
    let mut state = Vec::new();
    for kind in [flow::STATUS, flow::TIMEOUT, flow::MARK, flow::ZONE] {
        if let Some(value) = find_attr(attributes, kind) {
            state.put(kind, value);
        }
    }
    state.nest(flow::PROTOCOL_INFO, |out| {
        out.nest(flow::INFO_TCP, |out| {
            out.put(flow::TCP_STATE, &[flow::TCP_ESTABLISHED]);
            // The copy does not know the windows. Each value is the flags and their mask.
            for direction in flow::TCP_FLAGS {
                out.put(direction, &[flow::TCP_LIBERAL; 2]);
            }
        });
    });
    Some(state)
}

fn read(attributes: &[u8], protocol: Protocol) -> Option<Flow> {
    let original = find_attr(attributes, flow::ORIGINAL)?;
    let mut handle = Vec::new();
    handle.nest(flow::ORIGINAL, |out| out.extend_from_slice(original));
    for kind in [flow::ID, flow::ZONE] {
        if let Some(value) = find_attr(attributes, kind) {
            handle.put(kind, value);
        }
    }
    Some(Flow {
        original: read_tuple(original, protocol)?,
        reply: read_tuple(find_attr(attributes, flow::REPLY)?, protocol)?,
        handle,
        state: read_established(attributes),
    })
}

/// Parses a tuple. Returns `None` if it is of another protocol.
fn read_tuple(tuple: &[u8], protocol: Protocol) -> Option<FlowTuple> {
    let ports = find_attr(tuple, flow::TUPLE_PROTOCOL)?;
    if find_attr(ports, flow::PROTOCOL_NUMBER)? != [protocol.number()] {
        return None;
    }
    let port = |kind| Some(u16::from_be_bytes(find_attr(ports, kind)?.try_into().ok()?));
    let addresses = find_attr(tuple, flow::TUPLE_ADDRESSES)?;
    let address = |v4, v6| {
        let v4 = find_attr(addresses, v4).and_then(|bytes| <[u8; 4]>::try_from(bytes).ok());
        let v6 = || find_attr(addresses, v6).and_then(|bytes| <[u8; 16]>::try_from(bytes).ok());
        v4.map(IpAddr::from).or_else(|| v6().map(IpAddr::from))
    };
    let source = address(flow::SOURCE_V4, flow::SOURCE_V6)?;
    let destination = address(flow::DESTINATION_V4, flow::DESTINATION_V6)?;
    Some(FlowTuple {
        source: SocketAddr::new(source, port(flow::SOURCE_PORT)?),
        destination: SocketAddr::new(destination, port(flow::DESTINATION_PORT)?),
    })
}
