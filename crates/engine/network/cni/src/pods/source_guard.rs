//! Source address validation: an nftables bridge table that binds each pod's veth to the pod's IPs.
//!
//! NetworkPolicies identify a pod by its source address. `rp_filter` cannot protect that: the host may loosen it, IPv6
//! has none, and it cannot tell two pods on one bridge apart. The rules match only the listed veths, so a table that
//! is left behind never affects later pods.
//!
//! Source MACs need no check: the bridge learns none, and the host's neighbour entries for pods are permanent.

use std::io::ErrorKind;
use std::path::Path;

use engenho_nft::{
    Base, Chain, ChainType, Element, Expression, Family, Field, Header, Hook, Meta, Rule, Set, Side, Table, Value,
    Verdict, Version, join, steps,
};
use foundation::ordered::Order;
use nix::net::if_::if_nametoindex;
use rustix::io::Errno;

use crate::error::Error;
use crate::files::Lock;
use crate::ipam;
use crate::nftables::FIRST;

/// Name of the lock file that orders the updates of the daemon and the CNI plugin.
pub(crate) const LOCK: &str = "sources.lock";
/// Runs before `br_netfilter` passes the frame to conntrack.
const PRIORITY: i32 = -300;
const IPV4: u16 = 0x0800;
const ARP: u16 = 0x0806;
const IPV6: u16 = 0x86dd;
/// Offset of the sender's IP in an ARP packet.
const ARP_SENDER: u32 = 14;
const ICMPV6: u8 = 58;
const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
/// Offset of the target address in a neighbour advertisement.
const TARGET: u32 = 8;

fn table() -> Table {
    Table {
        family: Family::Bridge,
        name: "engenho-sources".into(),
    }
}

/// Makes the table match the leases in the state directory `dir`. Blocking.
pub(crate) fn sync(dir: &Path) -> Result<(), Error> {
    let _lock = Lock::take(dir.join(LOCK))?;
    let (mut veths, mut sources) = (Vec::new(), Vec::new());
    for (name, lease) in ipam::Store::new(dir).read()?.held {
        let index = match if_nametoindex(name.as_str()) {
            Ok(index) => Value::Number(index),
            // The pod is being attached or detached.
            Err(nix::errno::Errno::ENODEV) => continue,
            Err(error) => return Err(Error::kernel(format!("look up interface {name}"), error)),
        };
        veths.push(Element::new(index.bytes()));
        for address in lease.addresses {
            sources.push((
                Version::of(address),
                Element::new(join(&[index, Value::Address(address)])),
            ));
        }
    }
    let of_version = |version: Version| {
        let set = Set::new(format!("sources-{version}"), &[Field::Interface, version.field()]);
        let elements = sources.iter().filter(|(of, _)| *of == version);
        (set, elements.map(|(_, element)| element.clone()).collect())
    };
    let mut sets = vec![(Set::new("veths", &[Field::Interface]), veths)];
    sets.extend(Version::ALL.map(of_version));
    sets.iter_mut().for_each(|(_, elements)| elements.order());
    engenho_nft::replace_table(&table(), &sets, &[chain()])?;
    Ok(())
}

/// Returns whether an error means that the kernel has no nftables for bridges.
pub(crate) fn is_unsupported(error: &Error) -> bool {
    let Error::Filter(engenho_nft::Error::Refused { source, .. }) = error else {
        return false;
    };
    matches!(source.kind(), ErrorKind::Unsupported | ErrorKind::NotFound)
        || matches!(
            Errno::from_io_error(source),
            Some(Errno::AFNOSUPPORT | Errno::OPNOTSUPP)
        )
}

/// Removes the table.
pub(crate) fn remove() -> Result<(), Error> {
    match engenho_nft::remove(&table()).map_err(Error::from) {
        Err(error) if is_unsupported(&error) => Ok(()),
        removed => removed,
    }
}

fn chain() -> Chain {
    let meta = |key| Expression::Meta { to: FIRST, key };
    let lookup = |set: &str, not| Expression::Lookup {
        set: set.into(),
        from: FIRST,
        not,
    };
    let payload = |to, header, offset, length| Expression::Payload {
        to,
        header,
        offset,
        length,
    };
    let accept = |ether_type: u16, rest: Vec<Expression>| {
        let of_type = [meta(Meta::EtherType), steps::equals(FIRST, ether_type.to_be_bytes())];
        Rule::new(
            of_type
                .into_iter()
                .chain(rest)
                .chain([Expression::Verdict(Verdict::Accept)]),
        )
    };
    let own = |set, address| vec![meta(Meta::InputInterface), address, lookup(set, false)];
    let source = FIRST.after(1);
    let icmpv6 = |kind: u8| {
        vec![
            meta(Meta::Protocol),
            steps::equals(FIRST, [ICMPV6]),
            payload(FIRST, Header::Transport, 0, 1),
            steps::equals(FIRST, [kind]),
        ]
    };
    // A pod probes its gateway from its link-local address. Any other use of that could be a router advertisement.
    let link_local = vec![
        Version::V6.load(Side::Source, FIRST),
        steps::equals(FIRST, [0xfe, 0x80]),
    ];
    let solicitation = [link_local, icmpv6(NEIGHBOUR_SOLICITATION)].concat();
    // An advertisement for a free IP would attract the traffic that is still sent to a deleted pod.
    let foreign_target = vec![
        meta(Meta::InputInterface),
        payload(source, Header::Transport, TARGET, 16),
        lookup("sources-6", true),
        Expression::Verdict(Verdict::Drop),
    ];
    let rules = [
        Rule::new([
            meta(Meta::InputInterface),
            lookup("veths", true),
            Expression::Verdict(Verdict::Accept),
        ]),
        accept(IPV4, own("sources-4", Version::V4.load(Side::Source, source))),
        Rule::new([icmpv6(NEIGHBOUR_ADVERTISEMENT), foreign_target].concat()),
        accept(IPV6, own("sources-6", Version::V6.load(Side::Source, source))),
        accept(ARP, own("sources-4", payload(source, Header::Network, ARP_SENDER, 4))),
        accept(IPV6, solicitation),
        Rule::new([Expression::Verdict(Verdict::Drop)]),
    ];
    let base = Base {
        kind: ChainType::Filter,
        hook: Hook::Prerouting,
        priority: PRIORITY,
    };
    Chain::base("prerouting", base, rules).stamped()
}
