//! Gratuitous ARP (RFC 5227) and unsolicited neighbour advertisements (RFC 4861).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub type Mac = [u8; 6];

/// Ethernet, IPv4, and their address lengths.
const ARP_HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];
const ADVERTISEMENT: u8 = 136;
const SOLICITED: u8 = 0x40;
const OVERRIDE: u8 = 0x20;

/// Returns an ARP announcement as a request and as a reply, because some devices accept only one of them.
pub fn arp_announcements(address: Ipv4Addr, mac: Mac) -> [Vec<u8>; 2] {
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

/// Returns the address and the sender of an ARP announcement.
pub fn parse_arp(packet: &[u8]) -> Option<(IpAddr, Mac)> {
    let fields = packet.strip_prefix(&ARP_HEADER)?.get(2..22)?;
    let address: [u8; 4] = fields[6..10].try_into().ok()?;
    (fields[16..] == address).then_some((address.into(), fields[..6].try_into().ok()?))
}

/// Returns an unsolicited neighbour advertisement. The kernel fills in the checksum.
pub fn advertisement(address: Ipv6Addr, mac: Mac) -> Vec<u8> {
    [
        &[ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0][..],
        &address.octets(),
        &[2, 1],
        &mac,
    ]
    .concat()
}

/// Returns the address and the sender of an unsolicited neighbour advertisement.
pub fn parse_advertisement(packet: &[u8]) -> Option<(IpAddr, Mac)> {
    let packet = packet
        .get(..32)
        .filter(|packet| packet[0] == ADVERTISEMENT && packet[4] & SOLICITED == 0)?;
    let address: [u8; 16] = packet[8..24].try_into().ok()?;
    Some((address.into(), packet[24..].strip_prefix(&[2, 1])?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_announcements_are_read_as_claims() {
        let (v4, v6, mac) = (
            Ipv4Addr::new(192, 0, 2, 9),
            "2001:db8::9".parse().unwrap(),
            [2, 0, 0, 0, 0, 7],
        );
        let [mut request, reply] = arp_announcements(v4, mac);
        assert_eq!(
            request,
            [
                0, 1, 8, 0, 6, 4, 0, 1, 2, 0, 0, 0, 0, 7, 192, 0, 2, 9, 0, 0, 0, 0, 0, 0, 192, 0, 2, 9
            ]
        );
        assert_eq!([parse_arp(&request), parse_arp(&reply)], [Some((v4.into(), mac)); 2]);
        request[27] = 1;
        assert_eq!([parse_arp(&request), parse_arp(&reply[..27])], [None; 2]);

        let mut advertised = advertisement(v6, mac);
        assert_eq!(parse_advertisement(&advertised), Some((v6.into(), mac)));
        advertised[4] |= SOLICITED;
        assert_eq!(parse_advertisement(&advertised), None);
    }
}
