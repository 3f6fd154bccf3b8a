//! Forbidden addresses of backends outside the cluster.

use std::net::Ipv6Addr;

use engenho_gateway_config::outside::is_forbidden;
use proptest::prelude::*;

#[test]
fn special_addresses_are_forbidden_and_private_ones_are_not() {
    for (addresses, expected) in [
        (
            "0.0.0.0 :: ::1 224.0.0.1 255.255.255.255 ff02::1 ::ffff:100.100.100.200",
            true,
        ),
        (
            "192.168.1.5 10.0.0.1 169.253.255.255 169.255.0.0 fd00::1 64:ff9b::192.0.2.1",
            false,
        ),
    ] {
        for address in addresses.split(' ') {
            assert_eq!(is_forbidden(address.parse().unwrap()), expected, "{address}");
        }
    }
}

proptest! {
    #[test]
    fn link_local_and_loopback_are_forbidden_in_every_form(
        form in "(::|::ffff:|64:ff9b::|64:ff9b:1::)?",
        network in r"169\.254|127\.[0-9]",
        host: [u8; 2],
        bits: u128,
    ) {
        let text = format!("{form}{network}.{}.{}", host[0], host[1]);
        prop_assert!(is_forbidden(text.parse().unwrap()));
        prop_assert!(is_forbidden(Ipv6Addr::from_bits((0xfe80 << 112) | (bits >> 10)).into()));
    }
}
