//! Tests of pod IP allocation.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

fn take(leases: &mut Leases, key: &str, ranges: &[IpNet]) -> Result<Vec<IpAddr>, RangeExhausted> {
    let holder = LeaseRequest {
        id: key,
        interface: "eth0",
        netns: Path::new("/proc/1/ns/net"),
        ports: false,
        uid: key,
    };
    leases.take(key, ranges, holder).map(|lease| lease.addresses)
}

fn text(addresses: &[IpAddr]) -> String {
    let addresses: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
    addresses.join(" ")
}

#[test]
fn ips_are_allocated_round_robin() {
    let (mut leases, range) = (Leases::default(), [net("10.244.1.0/29")]);
    for (key, address) in [("a", "10.244.1.2"), ("b", "10.244.1.3"), ("c", "10.244.1.4")] {
        assert_eq!(text(&take(&mut leases, key, &range).unwrap()), address);
    }
    assert!(leases.release("a").is_some());
    assert!(leases.release("a").is_none());
    for (key, address) in [("d", "10.244.1.5"), ("e", "10.244.1.6"), ("f", "10.244.1.2")] {
        assert_eq!(text(&take(&mut leases, key, &range).unwrap()), address);
    }
    let full = RangeExhausted {
        range: range[0],
        count: 5,
    };
    assert_eq!(take(&mut leases, "g", &range), Err(full));
    assert_eq!(leases.held.len(), 5);
}

#[test]
fn dual_stack_ips_follow_the_order_of_the_ranges() {
    let mut leases = Leases::default();
    let ranges = [net("fd00:1::/64"), net("10.0.0.0/24")];
    assert_eq!(text(&take(&mut leases, "a", &ranges).unwrap()), "fd00:1::2 10.0.0.2");
    assert_eq!(text(&take(&mut leases, "a", &ranges).unwrap()), "fd00:1::2 10.0.0.2");
    let other = [net("10.0.9.0/24")];
    assert_eq!(text(&take(&mut leases, "a", &other).unwrap()), "10.0.9.2");
    assert_eq!(leases.last.len(), 1);
}

#[test]
fn too_small_ranges_are_exhausted() {
    for (range, gateway) in [
        ("10.0.0.1/32", None),
        ("10.0.0.0/31", None),
        ("10.0.0.0/30", Some("10.0.0.1")),
    ] {
        let expected = gateway.map(|text| text.parse().unwrap());
        assert_eq!(super::gateway(net(range)), expected, "{range}");
        let mut leases = Leases::default();
        let given = take(&mut leases, "a", &[net(range)]);
        assert_eq!(given.is_ok(), gateway.is_some(), "{range}: {given:?}");
        assert!(take(&mut leases, "b", &[net(range)]).is_err(), "{range}");
    }
    let mut leases = Leases::default();
    assert_eq!(text(&take(&mut leases, "a", &[net("::/0")]).unwrap()), "::2");
    assert_eq!(
        text(&take(&mut leases, "b", &[net("fd00::/127")]).unwrap_or_default()),
        ""
    );
}

proptest! {
    /// For any sequence of allocations and releases, IPs are unique, inside the range, and never the network, gateway
    /// or broadcast address. Allocation fails only if the range is full.
    #[test]
    fn no_ip_is_allocated_twice(steps in prop::collection::vec((0_u8..24, any::<bool>()), 1..200), prefix in 27_u8..=30) {
        let range = IpNet::new("192.168.7.0".parse().unwrap(), prefix).unwrap();
        let room = (1_usize << (32 - prefix)) - 3;
        let mut leases = Leases::default();
        let mut expected: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
        for (pod, comes) in steps {
            let key = format!("pod{pod}");
            if !comes {
                prop_assert_eq!(leases.release(&key).map(|lease| lease.addresses), expected.remove(&key));
                continue;
            }
            match take(&mut leases, &key, &[range]) {
                Ok(addresses) => {
                    let before = expected.insert(key.clone(), addresses.clone());
                    prop_assert!(before.is_none_or(|before| before == addresses));
                    let address = addresses[0];
                    prop_assert!(range.contains(&address) && address != range.network() && address != range.broadcast());
                    prop_assert_ne!(Some(address), gateway(range));
                    let holders = expected.values().filter(|held| held.contains(&address)).count();
                    prop_assert_eq!(holders, 1);
                }
                Err(full) => {
                    prop_assert_eq!(full.count, room as u128);
                    prop_assert_eq!(expected.len(), room);
                }
            }
        }
    }
}

fn claiming(claims: &[(&str, Option<&str>)]) -> Leases {
    let claim = |(address, uid): &(&str, Option<&str>)| (address.parse().unwrap(), uid.map(str::to_owned));
    Leases {
        claims: claims.iter().map(claim).collect(),
        ..Leases::default()
    }
}

#[test]
fn pods_get_their_claimed_ips_in_any_order() {
    let ranges = [net("10.0.0.0/24"), net("fd00::/64")];
    let claims = [("10.0.0.2", "a"), ("fd00::7", "a"), ("10.0.0.5", "b"), ("fd00::2", "b")];
    for order in [["a", "b", "new"], ["new", "b", "a"], ["a", "new", "b"]] {
        let mut leases = claiming(&claims.map(|(address, uid)| (address, Some(uid))));
        let given = BTreeMap::from(order.map(|pod| (pod, text(&take(&mut leases, pod, &ranges).unwrap()))));
        let expected = ["10.0.0.2 fd00::7", "10.0.0.5 fd00::2", "10.0.0.6 fd00::8"];
        assert_eq!(Vec::from_iter(given.into_values()), expected);
    }
}

#[test]
fn claimed_ips_go_to_no_other_pod() {
    let range = [net("10.0.0.0/29")];
    let mut leases = claiming(&[("10.0.0.2", None), ("10.0.0.3", Some("a")), ("10.0.0.6", None)]);
    assert_eq!(text(&take(&mut leases, "", &range).unwrap()), "10.0.0.4");
    assert_eq!(text(&take(&mut leases, "b", &range).unwrap()), "10.0.0.5");
    assert!(take(&mut leases, "c", &range).is_err());
    assert_eq!(text(&take(&mut leases, "a", &range).unwrap()), "10.0.0.3");
}

#[test]
fn claim_of_a_held_or_unusable_ip_is_not_granted() {
    let range = [net("10.0.0.0/24")];
    for address in ["10.0.0.2", "10.0.0.1", "10.0.0.255", "10.9.0.7"] {
        let mut leases = claiming(&[(address, Some("a"))]);
        let claims = std::mem::take(&mut leases.claims);
        assert_eq!(text(&take(&mut leases, "first", &range).unwrap()), "10.0.0.2");
        leases.claims = claims;
        assert_eq!(text(&take(&mut leases, "a", &range).unwrap()), "10.0.0.3");
    }
}
