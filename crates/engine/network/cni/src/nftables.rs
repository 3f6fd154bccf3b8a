//! Address sets of the pod network's nftables tables.

pub(crate) use engenho_nft::replace;
use engenho_nft::{Element, Expression, Register, Set, Side, Value, Version};
use foundation::ordered::Order;
use ipnet::IpNet;

/// The register that the rules use.
pub(crate) const FIRST: Register = Register::new(0);
/// The `raw` chain priority, which runs before conntrack.
pub(crate) const RAW: i32 = -300;

/// Returns a set of this name for each IP version.
pub(crate) fn address_sets<'a>(
    name: &str,
    nets: impl IntoIterator<Item = &'a IpNet> + Copy,
) -> [(Set, Vec<Element>); 2] {
    Version::ALL.map(|version| {
        let nets = nets.into_iter().filter(|net| Version::of(net.addr()) == version);
        let element = |net: IpNet| {
            Element::range(
                Value::Address(net.network()).bytes(),
                Value::Address(net.broadcast()).bytes(),
            )
        };
        // Aggregate adjacent and overlapping CIDRs.
        let mut elements: Vec<Element> = IpNet::aggregate(&nets.copied().collect())
            .into_iter()
            .map(element)
            .collect();
        elements.order();
        (
            Set::new(format!("{name}-{version}"), &[version.field()]).of_ranges(),
            elements,
        )
    })
}

/// Matches if an address of the packet is in one of the [`address_sets`].
pub(crate) fn is_in(name: &str, version: Version, side: Side) -> [Expression; 2] {
    lookup(name, version, side, false)
}

/// The negation of [`is_in`].
pub(crate) fn is_not_in(name: &str, version: Version, side: Side) -> [Expression; 2] {
    lookup(name, version, side, true)
}

fn lookup(name: &str, version: Version, side: Side, not: bool) -> [Expression; 2] {
    let set = format!("{name}-{version}").into();
    [version.load(side, FIRST), Expression::Lookup { set, from: FIRST, not }]
}
