//! Allocation of virtual IPs, and the choice of their holders.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use foundation::ordered::Order;

use super::pool::Pool;
use super::sharing::{Obstacle, Sharing};
use crate::host::{Health, Host};

/// The owner of the API's address.
pub(crate) const API_OWNER: &str = "API";
/// Services on one address.
const SHARERS_MAX: usize = 64;

/// The users of each address, in the order in which they got it. No list is empty.
type Users<'a> = BTreeMap<IpAddr, Vec<&'a Request>>;

/// The traffic that the holder of an address must serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Need {
    Api,
    Gateway,
    Service {
        /// The IP families, as "is IPv6". The first is required.
        families: Vec<bool>,
        /// The nodes that may hold its addresses.
        nodes: BTreeSet<String>,
        sharing: Option<Sharing>,
    },
}

/// An object's request for addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Request {
    /// `KIND/NAMESPACE/NAME`
    pub owner: String,
    /// Creation time. When addresses are short, older objects get them first.
    pub created: i64,
    /// The addresses that it asks for. Without any, it gets one of each IP family.
    pub addresses: Vec<IpAddr>,
    /// The addresses that it takes before any other, if they are free.
    pub preferred: Vec<IpAddr>,
    pub need: Need,
}

/// The stored state of one address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Assignment {
    pub owner: String,
    /// The other Services that use it.
    pub sharers: Vec<String>,
    pub holder: Option<String>,
}

impl Assignment {
    pub(crate) fn users(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.owner).chain(&self.sharers)
    }
}

/// The reason that a request gets no address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Shortage {
    #[error("the pool has no free address of the required IP family: extend --lb-pool")]
    Exhausted,
    #[error("{0} is not in --lb-pool")]
    NotInPool(IpAddr),
    #[error("{0} is already in use")]
    InUse(IpAddr),
    #[error("{0} is already in use by a Service {1}")]
    NotShared(IpAddr, Obstacle),
}

/// The addresses of each owner.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Allocations {
    pub has_pool: bool,
    pub by_owner: BTreeMap<String, Result<Vec<IpAddr>, Shortage>>,
}

pub(crate) struct View<'a> {
    pub pool: Option<&'a Pool>,
    pub api_vip: Option<IpAddr>,
    pub requests: &'a [Request],
    pub stored: &'a BTreeMap<IpAddr, Assignment>,
    pub hosts: &'a [Host],
    /// Further addresses of members: those of witnesses, and the last known ones of members that are down.
    pub taken: &'a BTreeSet<IpAddr>,
    /// The namespaces whose Services have each address as an external IP.
    pub external: &'a BTreeMap<IpAddr, BTreeSet<String>>,
}

/// Returns the allocations, and the assignments to store.
pub(crate) fn plan(view: &View<'_>) -> (Allocations, BTreeMap<IpAddr, Assignment>) {
    let api = Request {
        owner: API_OWNER.to_owned(),
        created: 0,
        addresses: Vec::new(),
        preferred: Vec::new(),
        need: Need::Api,
    };
    // A member's own address cannot move.
    let api_vip = view.api_vip.filter(|address| !is_reserved(view, *address));
    let mut owners: Users<'_> = api_vip.map(|address| (address, vec![&api])).into_iter().collect();
    let mut allocations = Allocations {
        has_pool: view.pool.is_some(),
        by_owner: BTreeMap::new(),
    };
    if let Some(pool) = view.pool {
        let by_owner: BTreeMap<&str, &Request> = view
            .requests
            .iter()
            .map(|request| (request.owner.as_str(), request))
            .collect();
        for (address, stored) in view
            .stored
            .iter()
            .filter(|(address, _)| pool.contains(**address) && !is_reserved(view, **address))
        {
            for request in stored.users().filter_map(|user| by_owner.get(user.as_str()).copied()) {
                if may_keep(request, *address) && may_join(request, *address, &owners).is_ok() {
                    join(request, *address, &mut owners);
                }
            }
        }
        let mut requests: Vec<&Request> = view.requests.iter().collect();
        requests.order_by_key(|request| {
            (
                request.addresses.is_empty(),
                request.preferred.is_empty(),
                request.created,
                &request.owner,
            )
        });
        for request in requests {
            let allocated = allocate(request, pool, &owners, view);
            for address in allocated.iter().flatten() {
                join(request, *address, &mut owners);
            }
            allocations.by_owner.insert(request.owner.clone(), allocated);
        }
    }
    (allocations, holders(&owners, view))
}

/// Returns requests that keep the addresses and holders of `unknown` users, whose objects exist but cannot be decoded.
pub(crate) fn reservations(stored: &BTreeMap<IpAddr, Assignment>, unknown: &[String]) -> Vec<Request> {
    let kept = stored
        .iter()
        .filter(|(_, old)| old.users().all(|user| unknown.contains(user)));
    kept.map(|(address, old)| Request {
        owner: old.owner.clone(),
        created: i64::MIN,
        addresses: vec![*address],
        preferred: Vec::new(),
        need: Need::Service {
            families: vec![address.is_ipv6()],
            nodes: old.holder.iter().cloned().collect(),
            sharing: None,
        },
    })
    .collect()
}

/// Returns the namespace of an address's user. The API and the Ingresses have none.
pub(crate) fn namespace_of(user: &str) -> &str {
    let name = user.split_once('/').and_then(|(_, name)| name.split_once('/'));
    name.map_or("", |(namespace, _)| namespace)
}

fn is_among(request: &Request, users: &[&Request]) -> bool {
    users.iter().any(|user| user.owner == request.owner)
}

fn join<'a>(request: &'a Request, address: IpAddr, owners: &mut Users<'a>) {
    let users = owners.entry(address).or_default();
    if !is_among(request, users) {
        users.push(request);
    }
}

/// Checks that a request already uses an address, or can share it with all that do.
fn may_join(request: &Request, address: IpAddr, owners: &Users<'_>) -> Result<(), Shortage> {
    let Some(users) = owners.get(&address).filter(|users| !is_among(request, users)) else {
        return Ok(());
    };
    users.iter().try_for_each(|user| match (&request.need, &user.need) {
        (Need::Service { sharing: Some(own), .. }, Need::Service { sharing, .. }) if users.len() < SHARERS_MAX => own
            .check(sharing.as_ref())
            .map_err(|obstacle| Shortage::NotShared(address, obstacle)),
        _ => Err(Shortage::InUse(address)),
    })
}

fn may_keep(request: &Request, address: IpAddr) -> bool {
    match &request.need {
        _ if !request.addresses.is_empty() => request.addresses.contains(&address),
        Need::Service { families, .. } => families.contains(&address.is_ipv6()),
        _ => true,
    }
}

/// Returns whether an address belongs to a member, or is the first or last of a member's network.
fn is_reserved(view: &View<'_>, address: IpAddr) -> bool {
    let mut networks = view.hosts.iter().flat_map(|host| &host.networks);
    view.taken.contains(&address)
        || view.hosts.iter().any(|host| host.addresses.contains(&address))
        || networks.any(|network| [network.addr(), network.network(), network.broadcast()].contains(&address))
}

fn allocate(request: &Request, pool: &Pool, owners: &Users<'_>, view: &View<'_>) -> Result<Vec<IpAddr>, Shortage> {
    let is_own = |address: &IpAddr| owners.get(address).is_some_and(|users| is_among(request, users));
    // Another namespace's Service would receive the traffic.
    let is_captured = |address: &IpAddr| {
        let mut namespaces = view.external.get(address).into_iter().flatten();
        !owners.contains_key(address) && namespaces.any(|namespace| namespace != namespace_of(&request.owner))
    };
    let is_blocked = |address: &IpAddr| is_reserved(view, *address) || is_captured(address);
    let is_free = |address: &IpAddr| !owners.contains_key(address) && !is_blocked(address);
    if !request.addresses.is_empty() {
        let check = |address: &IpAddr| match pool.contains(*address) {
            true if is_blocked(address) => Err(Shortage::InUse(*address)),
            true => may_join(request, *address, owners).map(|()| *address),
            false => Err(Shortage::NotInPool(*address)),
        };
        return request.addresses.iter().map(check).collect();
    }
    let of_family = |is_v6: bool| {
        let used = || owners.keys().copied().filter(move |address| address.is_ipv6() == is_v6);
        let is_usable = |address: &IpAddr| address.is_ipv6() == is_v6 && pool.contains(*address) && is_free(address);
        used()
            .find(is_own)
            .or_else(|| request.preferred.iter().copied().find(is_usable))
            .or_else(|| used().find(|address| may_join(request, *address, owners).is_ok()))
            .or_else(|| pool.addresses(is_v6).find(is_free))
    };
    let found: Vec<Option<IpAddr>> = match &request.need {
        Need::Service { families, .. } => families.iter().copied().map(of_family).collect(),
        _ => [false, true]
            .into_iter()
            .map(of_family)
            .filter(Option::is_some)
            .collect(),
    };
    match found.first() {
        Some(Some(_)) => Ok(found.into_iter().flatten().collect()),
        _ => Err(Shortage::Exhausted),
    }
}

/// An address stays with its holder for as long as that can serve it, because a move breaks connections.
fn holders(owners: &Users<'_>, view: &View<'_>) -> BTreeMap<IpAddr, Assignment> {
    let stored = |address: &IpAddr| view.stored.get(address).and_then(|stored| stored.holder.as_deref());
    let mut load: BTreeMap<&str, usize> = BTreeMap::new();
    for holder in owners.keys().filter_map(stored) {
        *load.entry(holder).or_default() += 1;
    }
    let mut assignments = BTreeMap::new();
    for (address, users) in owners {
        let Some((request, sharers)) = users.split_first() else {
            continue;
        };
        let is_on_link = |host: &Host| host.networks.iter().any(|network| network.contains(address));
        // An address outside all subnets can still be announced, if the router sends it to the link.
        let is_routed = !view.hosts.iter().any(is_on_link);
        let is_able = |host: &&Host| {
            let has_link = is_on_link(host)
                || is_routed
                    && host
                        .networks
                        .iter()
                        .any(|network| network.addr().is_ipv6() == address.is_ipv6());
            host.health == Health::Up && has_link && serves(host, &request.need, *address)
        };
        // The owner decides which hosts are able, so that a sharer without endpoints cannot prevent a move.
        let serves_sharers = |host: &Host| sharers.iter().all(|sharer| serves(host, &sharer.need, *address));
        let can_serve_all = view.hosts.iter().filter(is_able).any(serves_sharers);
        let is_able = |host: &&Host| is_able(host) && (!can_serve_all || serves_sharers(host));
        let can_avoid_drained = view.hosts.iter().filter(is_able).any(|host| !host.is_drained);
        let is_avoided = |host: &Host| host.is_drained && can_avoid_drained;
        let is_able = |host: &&Host| is_able(host) && !is_avoided(host);
        let current = view
            .hosts
            .iter()
            .find(|host| Some(host.name.as_str()) == stored(address));
        let stays = |host: &&Host| {
            is_able(host) || host.health == Health::Restarting && request.need != Need::Api && !is_avoided(host)
        };
        let best = || {
            view.hosts
                .iter()
                .filter(is_able)
                .min_by_key(|host| (!host.is_replica, load.get(host.name.as_str()).copied()))
        };
        let holder = current.filter(stays).or_else(best).or(current);
        if let Some(new) = holder.filter(|holder| Some(*holder) != current) {
            *load.entry(&new.name).or_default() += 1;
        }
        let assignment = Assignment {
            owner: request.owner.clone(),
            sharers: sharers.iter().map(|sharer| sharer.owner.clone()).collect(),
            holder: holder.map(|host| host.name.clone()),
        };
        assignments.insert(*address, assignment);
    }
    assignments
}

fn serves(host: &Host, need: &Need, address: IpAddr) -> bool {
    match need {
        Need::Api => host.serves_api_at == Some(address),
        Need::Gateway => host.serves_gateways,
        Need::Service { nodes, .. } => host.serves_services && nodes.contains(&host.name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(last: u8) -> IpAddr {
        [192, 0, 2, last].into()
    }

    fn hosts() -> Vec<Host> {
        let host = |number: u8| Host {
            name: format!("n{number}"),
            addresses: vec![ip(number)],
            networks: vec![format!("192.0.2.{number}/24").parse().unwrap()],
            serves_gateways: true,
            serves_services: true,
            serves_api_at: Some(ip(5)),
            ..Host::default()
        };
        (1..=3).map(host).collect()
    }

    fn gateway(name: &str, created: i64, addresses: &[IpAddr]) -> Request {
        Request {
            owner: name.to_owned(),
            created,
            addresses: addresses.to_vec(),
            preferred: Vec::new(),
            need: Need::Gateway,
        }
    }

    #[test]
    fn preferred_address_is_taken_only_if_it_is_free() {
        let prefers = |name: &str, last: u8| Request {
            preferred: vec![ip(last)],
            ..gateway(name, 2, &[])
        };
        let (allocations, _) = plan(&View {
            pool: Some(&"192.0.2.10-192.0.2.13".parse().unwrap()),
            api_vip: None,
            requests: &[
                gateway("any", 1, &[]),
                prefers("a", 12),
                prefers("b", 12),
                prefers("c", 99),
            ],
            stored: &BTreeMap::new(),
            hosts: &hosts(),
            taken: &BTreeSet::new(),
            external: &BTreeMap::new(),
        });
        let given = ["a", "b", "c", "any"].map(|name| allocations.by_owner[name].clone().unwrap()[0]);
        assert_eq!(given, [12, 10, 11, 13].map(ip));
    }

    #[test]
    fn address_leaves_a_drained_host_unless_no_other_can_hold_it() {
        let holder = |drained: &[&str]| {
            let mut hosts = hosts();
            for host in &mut hosts {
                host.is_drained = drained.contains(&host.name.as_str());
            }
            let assignment = Assignment {
                owner: "a".to_owned(),
                sharers: Vec::new(),
                holder: Some("n2".to_owned()),
            };
            let (_, assignments) = plan(&View {
                pool: Some(&"192.0.2.10-192.0.2.11".parse().unwrap()),
                api_vip: None,
                requests: &[gateway("a", 1, &[])],
                stored: &[(ip(10), assignment)].into(),
                hosts: &hosts,
                taken: &BTreeSet::new(),
                external: &BTreeMap::new(),
            });
            assignments[&ip(10)].holder.clone().unwrap()
        };
        assert_eq!(holder(&["n1"]), "n2");
        assert_eq!(holder(&["n1", "n2"]), "n3");
        assert_eq!(holder(&["n1", "n2", "n3"]), "n2");
    }

    #[test]
    fn unreadable_service_keeps_its_address_and_holder() {
        let assigned = |owner: &str| Assignment {
            owner: owner.to_owned(),
            sharers: Vec::new(),
            holder: Some("n2".to_owned()),
        };
        let stored = [(ip(10), assigned("unreadable")), (ip(11), assigned("deleted"))].into();
        let mut requests = reservations(&stored, &["unreadable".to_owned()]);
        requests.push(gateway("new", 1, &[]));
        let (allocations, assignments) = plan(&View {
            pool: Some(&"192.0.2.10-192.0.2.11".parse().unwrap()),
            api_vip: None,
            requests: &requests,
            stored: &stored,
            hosts: &hosts(),
            taken: &BTreeSet::new(),
            external: &BTreeMap::new(),
        });
        assert_eq!(assignments[&ip(10)], assigned("unreadable"));
        assert_eq!(allocations.by_owner["new"], Ok(vec![ip(11)]));
    }

    #[test]
    fn stored_address_that_belongs_to_a_member_is_released() {
        let assigned = |owner: &str| Assignment {
            owner: owner.to_owned(),
            sharers: Vec::new(),
            holder: Some("n1".to_owned()),
        };
        let (allocations, assignments) = plan(&View {
            pool: Some(&"192.0.2.0/29".parse().unwrap()),
            api_vip: Some(ip(5)),
            requests: &[gateway("asks", 1, &[ip(2)]), gateway("any", 2, &[])],
            stored: &[(ip(2), assigned("asks")), (ip(4), assigned("any"))].into(),
            hosts: &hosts(),
            taken: &[ip(4), ip(5)].into(),
            external: &BTreeMap::new(),
        });
        assert_eq!(allocations.by_owner["asks"], Err(Shortage::InUse(ip(2))));
        assert_eq!(Vec::from_iter(assignments.into_keys()), [ip(6)]);
    }

    #[test]
    fn external_ip_is_assigned_to_no_other_namespace() {
        let (allocations, _) = plan(&View {
            pool: Some(&"192.0.2.10-192.0.2.11".parse().unwrap()),
            api_vip: None,
            requests: &[
                gateway("Gateway/bank/asks", 1, &[ip(10)]),
                gateway("IngressClass/team", 2, &[]),
                gateway("Gateway/team/any", 3, &[]),
            ],
            stored: &BTreeMap::new(),
            hosts: &hosts(),
            taken: &BTreeSet::new(),
            external: &[(ip(10), ["team".to_owned()].into())].into(),
        });
        assert_eq!(allocations.by_owner["Gateway/bank/asks"], Err(Shortage::InUse(ip(10))));
        assert_eq!(allocations.by_owner["IngressClass/team"], Ok(vec![ip(11)]));
        assert_eq!(allocations.by_owner["Gateway/team/any"], Ok(vec![ip(10)]));
    }

    fn run(requests: &[Request], stored: &mut BTreeMap<IpAddr, Assignment>, hosts: &[Host]) -> Allocations {
        let (pool, api_vip) = ("192.0.2.0/29".parse().unwrap(), Some(ip(5)));
        let taken = BTreeSet::new();
        let external = BTreeMap::new();
        let view = |stored| View {
            taken: &taken,
            external: &external,
            pool: Some(&pool),
            api_vip,
            requests,
            stored,
            hosts,
        };
        let (allocations, assignments) = plan(&view(stored));
        assert_eq!(
            plan(&view(&assignments)),
            (allocations.clone(), assignments.clone()),
            "a plan must be stable"
        );
        *stored = assignments;
        allocations
    }

    #[test]
    fn addresses_stay_with_their_owners_and_skip_reserved_ones() {
        let mut stored = BTreeMap::new();
        let first = run(
            &[gateway("a", 5, &[]), gateway("b", 6, &[ip(4)])],
            &mut stored,
            &hosts(),
        );
        assert_eq!(
            [&first.by_owner["a"], &first.by_owner["b"]],
            [&Ok(vec![ip(6)]), &Ok(vec![ip(4)])]
        );
        let requests = [
            gateway("a", 5, &[]),
            gateway("older", 1, &[ip(6)]),
            gateway("outside", 1, &[ip(9)]),
            gateway("member", 1, &[ip(2)]),
            gateway("c", 7, &[]),
            gateway("d", 8, &[]),
            gateway("e", 9, &[]),
        ];
        let second = run(&requests, &mut stored, &hosts());
        let expected = [
            Ok(vec![ip(6)]),
            Err(Shortage::InUse(ip(6))),
            Err(Shortage::NotInPool(ip(9))),
            Err(Shortage::InUse(ip(2))),
            Ok(vec![ip(4)]),
            Ok(vec![ip(7)]),
            Err(Shortage::Exhausted),
        ];
        assert_eq!(
            requests.map(|request| second.by_owner[&request.owner].clone()),
            expected
        );
    }

    fn sharer(name: &str, created: i64, port: i32, addresses: &[IpAddr], edit: fn(&mut Sharing)) -> Request {
        let mut sharing = Sharing {
            ports: [(port, "TCP".to_owned())].into(),
            ..Sharing::default()
        };
        edit(&mut sharing);
        Request {
            need: Need::Service {
                families: vec![false],
                nodes: ["n1".to_owned()].into(),
                sharing: Some(sharing),
            },
            ..gateway(name, created, addresses)
        }
    }

    #[test]
    fn only_compatible_services_share_an_address() {
        let (mut stored, asked) = (BTreeMap::new(), [ip(6)]);
        let requests = [
            sharer("first", 1, 1, &asked, |_| {}),
            sharer("second", 2, 2, &asked, |_| {}),
            sharer("any", 3, 3, &[], |_| {}),
            sharer("port", 4, 2, &asked, |_| {}),
            sharer("key", 5, 5, &asked, |own| own.key.push('x')),
            sharer("tenant", 6, 6, &asked, |own| {
                own.namespace.push('x');
                own.guests.insert("*".to_owned());
            }),
            sharer("local", 7, 7, &asked, |own| own.local_selector = Some(BTreeMap::new())),
            sharer("api", 8, 8, &[ip(5)], |_| {}),
        ];
        let allocations = run(&requests, &mut stored, &hosts());
        assert_eq!(
            Vec::from_iter(stored[&ip(6)].users().cloned()),
            ["first", "second", "any"]
        );
        for (name, obstacle) in [
            ("port", Obstacle::Port(2, "TCP".to_owned())),
            ("key", Obstacle::Key),
            ("tenant", Obstacle::Namespace),
            ("local", Obstacle::Backends),
        ] {
            assert_eq!(allocations.by_owner[name], Err(Shortage::NotShared(ip(6), obstacle)));
        }
        assert_eq!(allocations.by_owner["api"], Err(Shortage::InUse(ip(5))));
        let rest = run(&requests[2..], &mut stored, &hosts());
        assert_eq!(
            rest.by_owner["any"],
            Ok(vec![ip(6)]),
            "the address outlives its first user"
        );
    }

    #[test]
    fn addresses_move_only_when_their_holder_cannot_serve_them() {
        let (mut stored, mut hosts, mut requests) = (BTreeMap::new(), hosts(), vec![gateway("a", 1, &[])]);
        let mut holders = |requests: &[Request], hosts: &[Host]| {
            run(requests, &mut stored, hosts);
            stored
                .values()
                .map(|assignment| assignment.holder.clone().unwrap())
                .collect::<Vec<_>>()
        };
        assert_eq!(holders(&requests, &hosts), ["n1", "n2"]);
        (hosts[0].health, hosts[1].health) = (Health::Restarting, Health::Restarting);
        assert_eq!(
            holders(&requests, &hosts),
            ["n1", "n3"],
            "only the API's address leaves a restarting member"
        );
        (hosts[0].health, hosts[1].health) = (Health::Down, Health::Up);
        assert_eq!(holders(&requests, &hosts), ["n2", "n3"]);
        hosts[0].health = Health::Up;
        assert_eq!(holders(&requests, &hosts), ["n2", "n3"]);
        requests[0].need = Need::Service {
            families: vec![false],
            nodes: ["n3".to_owned()].into(),
            sharing: None,
        };
        assert_eq!(holders(&requests, &hosts), ["n3", "n3"]);
    }
}
