//! Adaptation of a replica's routes to this host, and the handover to the leader's.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use engenho_gateway_config::{Delta, Entries, Entry, Key, Socket};
use engenho_routing::StoredRoutes;

/// Number of virtual IPs or listeners that a warning names.
const NAMED_MAX: usize = 8;

/// Returns the entries for a host with the addresses `own`, and warnings about what it cannot serve.
///
/// No member takes a virtual IP without a leader, so their frontends move to the host's addresses. The Ingresses come
/// first for each port. A frontend that has only private addresses gets no public one.
pub(crate) fn localize(routes: &StoredRoutes, own: &[IpAddr]) -> (Entries, Vec<String>) {
    let mut frontends = Vec::from_iter(routes.entries.iter().filter_map(|(key, entry)| match &**entry {
        Entry::Frontend(frontend) => Some((key, frontend.clone())),
        _ => None,
    }));
    frontends.sort_by_cached_key(|(_, frontend)| !frontend.is_ingress);
    let (mut entries, mut used, mut unserved) = (routes.entries.clone(), BTreeSet::<Socket>::new(), Vec::new());
    let mut private = Vec::new();
    for (key, mut frontend) in frontends {
        if own.is_empty() || !frontend.addresses.iter().any(|it| routes.virtual_ips.contains(it)) {
            continue;
        }
        let (count, is_public) = (frontend.addresses.len(), !frontend.addresses.iter().all(is_private));
        let allowed = own.iter().filter(|address| is_public || is_private(address));
        frontend.addresses.extend(allowed);
        let added = frontend.sockets().split_off(count);
        let name = format!("port {} of the Gateway {}", frontend.port, frontend.gateway);
        if added.is_empty() {
            private.push(name);
        } else if added.iter().any(|socket| used.contains(socket)) {
            unserved.push(name);
        } else {
            used.extend(added);
            entries.insert(Arc::clone(key), Arc::new(Entry::Frontend(frontend)));
        }
    }
    let mut warnings = Vec::new();
    if !routes.virtual_ips.is_empty() {
        let addresses = Vec::from_iter(routes.virtual_ips.iter().map(IpAddr::to_string));
        warnings.push(format!(
            "this machine takes no virtual IP ({}) until there is a quorum; use its own address for the API, routes \
             and NodePorts",
            list(&addresses)
        ));
    }
    if !unserved.is_empty() {
        warnings.push(format!(
            "these listeners are not served until there is a quorum, because another has their port on this machine's \
             address: {}",
            list(&unserved)
        ));
    }
    if !private.is_empty() {
        warnings.push(format!(
            "these listeners are not served until there is a quorum, because their addresses are private and this \
             machine's are public: {}",
            list(&private)
        ));
    }
    if routes.has_applications {
        warnings.push("the HTTP contracts of caixa applications are closed until there is a quorum".to_owned());
    }
    (entries, warnings)
}

/// Returns whether an address is in a range of RFC 1918, 3927, 4193 or 6598, which the internet does not route.
fn is_private(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_private() || v4.is_link_local() || matches!(v4.octets(), [100, 64..=127, ..]),
        IpAddr::V6(v6) => v6.is_unique_local(),
    }
}

fn list(names: &[String]) -> String {
    let more = if names.len() > NAMED_MAX { " and more" } else { "" };
    names[..names.len().min(NAMED_MAX)].join(", ") + more
}

/// Merges a replica's configuration with the leader's.
///
/// The leader's replaces the replica's at once. Its backends have no endpoints until the kubelets have recorded their
/// pods' readiness, so those keep the replica's endpoints meanwhile.
#[derive(Default)]
pub(crate) struct Handover {
    stored: Entries,
    has_leader: bool,
    /// The leader's backends without endpoints, while `stored` is in use.
    empty: Entries,
}

impl Handover {
    /// Returns whether a leader has sent its configuration.
    pub(crate) fn has_leader(&self) -> bool {
        self.has_leader
    }

    /// Returns whether a replica's configuration is in use.
    pub(crate) fn is_active(&self) -> bool {
        !self.stored.is_empty()
    }

    /// Replaces the replica's configuration, and returns the change for the data plane.
    pub(crate) fn set_stored(&mut self, entries: Entries) -> Delta {
        self.stored = entries;
        if !self.has_leader {
            return Delta::complete(&self.stored);
        }
        let changes = self
            .empty
            .iter()
            .map(|(key, entry)| (Arc::clone(key), Some(self.filled(key, entry))));
        Delta {
            is_complete: false,
            changes: changes.collect(),
        }
    }

    /// Returns the change for the data plane that follows from the leader's.
    pub(crate) fn accept_from_leader(&mut self, mut delta: Delta) -> Delta {
        self.has_leader = true;
        if delta.is_complete || !self.is_active() {
            self.empty.clear();
        }
        if !self.is_active() {
            return delta;
        }
        for (key, change) in &mut delta.changes {
            self.empty.remove(key);
            if let Some(entry) = change
                && matches!(&**entry, Entry::Backend(backend) if backend.endpoints.is_empty())
            {
                self.empty.insert(Arc::clone(key), Arc::clone(entry));
                *entry = self.filled(key, entry);
            }
        }
        delta
    }

    fn filled(&self, key: &Key, entry: &Arc<Entry>) -> Arc<Entry> {
        let mut filled = Entry::clone(entry);
        if let (Entry::Backend(backend), Some(Entry::Backend(stored))) =
            (&mut filled, self.stored.get(key).map(|stored| &**stored))
        {
            backend.endpoints.clone_from(&stored.endpoints);
        }
        Arc::new(filled)
    }
}

#[cfg(test)]
mod tests {
    use engenho_gateway_config::{Backend, Frontend};

    use super::*;

    fn address(host: u8) -> IpAddr {
        [192, 0, 2, host].into()
    }

    fn backends(all: &[(&str, Option<u8>)]) -> Entries {
        let entry = |(key, host): &(&str, Option<u8>)| {
            let backend = Backend {
                endpoints: Vec::from_iter(host.map(|host| (address(host), 80).into())),
                ..Backend::default()
            };
            ((*key).into(), Arc::new(Entry::Backend(backend)))
        };
        all.iter().map(entry).collect()
    }

    #[test]
    fn leader_takes_over_without_a_gap_and_is_never_set_back() {
        let (mut handover, mut served) = (Handover::default(), Entries::new());
        let stored = backends(&[
            ("late", Some(1)),
            ("moved", Some(2)),
            ("gone", Some(3)),
            ("down", Some(4)),
        ]);
        handover.set_stored(stored.clone()).apply(&mut served);
        assert_eq!(served, stored);

        let of_leader = backends(&[("late", None), ("moved", Some(5)), ("down", None)]);
        handover
            .accept_from_leader(Delta::complete(&of_leader))
            .apply(&mut served);
        assert_eq!(
            served,
            backends(&[("late", Some(1)), ("moved", Some(5)), ("down", Some(4))])
        );

        let mut change = Delta::complete(&backends(&[("late", Some(6))]));
        change.is_complete = false;
        handover.accept_from_leader(change).apply(&mut served);
        handover.set_stored(stored).apply(&mut served);
        assert_eq!(
            served,
            backends(&[("late", Some(6)), ("moved", Some(5)), ("down", Some(4))])
        );

        handover.set_stored(Entries::new()).apply(&mut served);
        assert_eq!(
            served,
            backends(&[("late", Some(6)), ("moved", Some(5)), ("down", None)])
        );
    }

    #[test]
    fn frontend_of_a_private_virtual_ip_gets_no_public_address() {
        let [virtual_ip, private] = [[10_u8, 0, 0, 200], [10, 0, 0, 1]].map(IpAddr::from);
        let mut routes = StoredRoutes {
            virtual_ips: [virtual_ip].into(),
            ..StoredRoutes::default()
        };
        let entry = |addresses: Vec<IpAddr>| {
            Arc::new(Entry::Frontend(Frontend {
                addresses,
                ..Frontend::default()
            }))
        };
        routes.entries.insert("a".into(), entry(vec![virtual_ip]));

        let (entries, _) = localize(&routes, &[address(1), private]);
        assert_eq!(
            Vec::from_iter(entries.into_values()),
            [entry(vec![virtual_ip, private])]
        );
        let (entries, warnings) = localize(&routes, &[address(1)]);
        assert_eq!(entries, routes.entries);
        assert!(warnings[1].contains("addresses are private"), "{warnings:?}");
    }

    #[test]
    fn frontends_of_virtual_ips_move_to_the_host_with_ingresses_first() {
        let mut routes = StoredRoutes {
            virtual_ips: [200, 201].map(address).into(),
            ..StoredRoutes::default()
        };
        for (name, host, port) in [("a", 200, 80), ("b", 200, 81), ("c", 2, 82), ("ingress", 201, 80)] {
            let frontend = Frontend {
                gateway: name.to_owned(),
                addresses: vec![address(host)],
                port,
                is_ingress: name == "ingress",
                ..Frontend::default()
            };
            routes.entries.insert(name.into(), Arc::new(Entry::Frontend(frontend)));
        }
        let (entries, warnings) = localize(&routes, &[address(1)]);
        let is_local =
            |entry: &Arc<Entry>| matches!(&**entry, Entry::Frontend(it) if it.addresses.contains(&address(1)));
        assert_eq!(
            Vec::from_iter(entries.values().map(is_local)),
            [false, true, false, true]
        );
        assert!(warnings[0].contains("192.0.2.200, 192.0.2.201"), "{warnings:?}");
        assert!(warnings[1].ends_with("port 80 of the Gateway a"), "{warnings:?}");
    }
}
