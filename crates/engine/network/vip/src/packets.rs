//! Announcements and probes of addresses, with ARP (RFC 5227) and neighbour discovery (RFC 4861).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub(crate) type Mac = [u8; 6];

/// Identifies a cluster's epoch in its probes. ARP carries it as the target's hardware address, and NDP as a nonce.
pub(crate) type Tag = [u8; 6];

/// A packet of another host about an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Heard {
    /// The sender takes or defends the address.
    Announcement(Mac),
    /// The sender has the address, and says so to a host that asked.
    Answer,
    /// The sender asks whether a host has the address.
    Probe(Tag),
}

/// Ethernet, IPv4, and their address lengths.
const ARP_HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const SOLICITED: u8 = 0x40;
const OVERRIDE: u8 = 0x20;

/// Returns an ARP announcement as a request and as a reply, because some devices accept only one of them.
pub(crate) fn arp_announcements(address: Ipv4Addr, mac: Mac) -> [Vec<u8>; 2] {
    let packet = |operation: u8, target: Mac| {
        [
            &ARP_HEADER[..],
            &[0, operation],
            &mac,
            &address.octets(),
            &target,
            &address.octets(),
        ]
        .concat()
    };
    [packet(1, [0; 6]), packet(2, mac)]
}

/// Returns an ARP probe, which changes no host's ARP cache.
pub(crate) fn arp_probe(address: Ipv4Addr, mac: Mac, tag: Tag) -> Vec<u8> {
    [&ARP_HEADER[..], &[0, 1], &mac, &[0; 4], &tag, &address.octets()].concat()
}

/// Parses an ARP announcement, a probe or a reply.
pub(crate) fn parse_arp(packet: &[u8]) -> Option<(IpAddr, Heard)> {
    let (operation, fields) = packet.strip_prefix(&ARP_HEADER)?.get(..22)?.split_at(2);
    let sender: [u8; 4] = fields[6..10].try_into().ok()?;
    let target: [u8; 4] = fields[16..].try_into().ok()?;
    match operation {
        _ if sender == target => Some((sender.into(), Heard::Announcement(fields[..6].try_into().ok()?))),
        [0, 1] if sender == [0; 4] => Some((target.into(), Heard::Probe(fields[10..16].try_into().ok()?))),
        [0, 2] => Some((sender.into(), Heard::Answer)),
        _ => None,
    }
}

/// Returns an unsolicited neighbour advertisement. The kernel fills in the checksum.
pub(crate) fn advertisement(address: Ipv6Addr, mac: Mac) -> Vec<u8> {
    [
        &[ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0][..],
        &address.octets(),
        &[2, 1],
        &mac,
    ]
    .concat()
}

/// Returns a neighbour solicitation, and the multicast group of the hosts that may have the address.
pub(crate) fn solicitation(address: Ipv6Addr, mac: Mac, tag: Tag) -> (Vec<u8>, Ipv6Addr) {
    let header = [SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
    let packet = [&header[..], &address.octets(), &[1, 1], &mac, &[14, 1], &tag].concat();
    let group = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0).to_bits() | (address.to_bits() & 0xff_ffff);
    (packet, group.into())
}

/// Parses a neighbour advertisement, or a solicitation with a nonce.
pub(crate) fn parse_ndp(packet: &[u8]) -> Option<(IpAddr, Heard)> {
    let address: [u8; 16] = packet.get(8..24)?.try_into().ok()?;
    let option = |at: usize, kind: u8| packet.get(at..at + 8)?.strip_prefix(&[kind, 1])?.try_into().ok();
    let heard = match packet[0] {
        ADVERTISEMENT if packet[4] & SOLICITED != 0 => Heard::Answer,
        ADVERTISEMENT => Heard::Announcement(option(24, 2)?),
        SOLICITATION => Heard::Probe(option(32, 14)?),
        _ => return None,
    };
    Some((address.into(), heard))
}

#[cfg(test)]
mod tests {
    use super::*;

    const V4: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 9);
    const V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0x1234, 9);
    const MAC: Mac = [2, 0, 0, 0, 0, 7];

    #[test]
    fn announcements_differ_from_requests_and_answers() {
        let [mut request, mut reply] = arp_announcements(V4, MAC);
        assert_eq!(
            request,
            [
                0, 1, 8, 0, 6, 4, 0, 1, 2, 0, 0, 0, 0, 7, 192, 0, 2, 9, 0, 0, 0, 0, 0, 0, 192, 0, 2, 9
            ]
        );
        let announced = Some((V4.into(), Heard::Announcement(MAC)));
        assert_eq!([parse_arp(&request), parse_arp(&reply)], [announced; 2]);
        request[27] = 1;
        assert_eq!([parse_arp(&request), parse_arp(&reply[..27])], [None; 2]);
        reply[24..].fill(0);
        assert_eq!(parse_arp(&reply), Some((V4.into(), Heard::Answer)));

        let mut advertised = advertisement(V6, MAC);
        assert_eq!(parse_ndp(&advertised), Some((V6.into(), Heard::Announcement(MAC))));
        advertised[4] |= SOLICITED;
        assert_eq!(parse_ndp(&advertised), Some((V6.into(), Heard::Answer)));
    }

    #[test]
    fn whole_probes_carry_their_tag() {
        let tag = [1, 2, 3, 4, 5, 6];
        let arp = arp_probe(V4, MAC, tag);
        assert_eq!(parse_arp(&arp), Some((V4.into(), Heard::Probe(tag))));
        let (ndp, group) = solicitation(V6, MAC, tag);
        assert_eq!(parse_ndp(&ndp), Some((V6.into(), Heard::Probe(tag))));
        assert_eq!(group.to_string(), "ff02::1:ff34:9");
        assert!((0..arp.len()).all(|length| parse_arp(&arp[..length]).is_none()));
        assert!((0..ndp.len()).all(|length| parse_ndp(&ndp[..length]).is_none()));
    }
}
