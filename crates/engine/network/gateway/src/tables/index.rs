//! The index of routes by listener and host name. A change rebuilds only the host names that it affects.

use std::sync::Arc;

use engenho_gateway_config::Key;

use super::hosts::{Hosts, Paths, key_of};
use super::route::Route;
use crate::hash::HashMap;

/// The routes of each listener, by its id.
pub(crate) type Index = HashMap<Key, Arc<Hosts>>;

/// Returns each listener and host name that a route is attached to. `None` stands for all names.
fn attached(route: &Route) -> impl Iterator<Item = (&Key, Option<&str>)> {
    route.attachments.iter().flat_map(|attachment| {
        let names = attachment.hostnames.iter().map(|name| Some(key_of(name)));
        let any = attachment.hostnames.is_empty().then_some(None);
        names.chain(any).map(|name| (&attachment.listener, name))
    })
}

/// Updates the index. `changed` has the old and the new version of each changed route, and `routes` has all current
/// ones in the order of their keys.
pub(crate) fn update<'a>(index: &mut Index, changed: &'a [Arc<Route>], routes: impl Iterator<Item = &'a Arc<Route>>) {
    let affected = changed.iter().flat_map(|route| attached(route));
    let mut affected: HashMap<_, Vec<&Arc<Route>>> = affected.map(|host| (host, Vec::new())).collect();
    for route in routes {
        for host in attached(route) {
            if let Some(routes) = affected.get_mut(&host) {
                routes.push(route);
            }
        }
    }
    for ((listener, name), mut routes) in affected {
        routes.sort_by_key(|route| (route.created, route.name.split_once('/').map(|(_, name)| name)));
        let hosts = Arc::make_mut(index.entry(Arc::clone(listener)).or_default());
        if routes.is_empty() {
            hosts.remove(name);
            continue;
        }
        let mut paths = Paths::default();
        routes.into_iter().for_each(|route| paths.add(route));
        paths.sort();
        *hosts.entry(name) = Arc::new(paths);
    }
    index.retain(|_, hosts| hosts.values().any(|paths| paths.oldest.is_some()));
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use engenho_gateway_config::Delta;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::tables::{Compiler, Tables};

    const HOSTS: [&str; 3] = ["a.example", "b.example", "*.example"];

    /// Returns a route with this age, on the listener and the hosts that the bits select.
    fn route(name: &str, created: i64, bits: u8) -> Value {
        let hostnames = Vec::from_iter((0..3).filter(|bit| bits >> bit & 1 == 1).map(|bit| HOSTS[bit]));
        let attachment = json!({"listener": if bits & 8 == 0 { "l" } else { "m" }, "hostnames": hostnames});
        json!({"route": {"name": format!("HTTPRoute/{name}"), "created": created, "attachments": [attachment]}})
    }

    fn apply(compiler: &mut Compiler, changes: Value) -> Tables {
        compiler.apply(serde_json::from_value::<Delta>(json!({"changes": changes})).unwrap())
    }

    /// Returns the oldest route at each step of the lookups.
    fn lookups(tables: &Tables) -> BTreeMap<(Key, &str), Vec<Option<String>>> {
        let oldest = |paths: &Arc<Paths>| {
            paths
                .oldest
                .as_ref()
                .map(|route| format!("{} {}", route.name, route.created))
        };
        let of_listeners = tables.routes.iter().flat_map(|(id, hosts)| {
            ["a.example", "b.example"].map(|host| ((id.clone(), host), hosts.lookup(host, false).map(oldest).collect()))
        });
        of_listeners.collect()
    }

    proptest! {
        #[test]
        fn changes_give_the_same_index_as_a_complete_configuration(
            changes in prop::collection::vec((0..4_u8, prop::option::of((0..3_i64, 0..16_u8))), 1..20)
        ) {
            let (mut compiler, mut all) = (Compiler::default(), json!({}));
            for (number, version) in changes {
                let name = number.to_string();
                all[&name] = version.map(|(created, bits)| route(&name, created, bits)).into();
                let changed = apply(&mut compiler, json!({&name: all[&name]}));
                let complete = apply(&mut Compiler::default(), all.clone());
                prop_assert_eq!(lookups(&changed), lookups(&complete));
            }
        }
    }

    #[test]
    fn change_keeps_other_hosts_and_earlier_tables() {
        let mut compiler = Compiler::default();
        let before = apply(&mut compiler, json!({"a": route("a", 0, 1), "b": route("b", 0, 2)}));
        let after = apply(&mut compiler, json!({"b": null}));
        let first = |tables: &Tables, host| Arc::clone(tables.routes["l"].lookup(host, false).next().unwrap());
        assert!(Arc::ptr_eq(&first(&before, "a.example"), &first(&after, "a.example")));
        assert!(first(&before, "b.example").oldest.is_some() && first(&after, "b.example").oldest.is_none());
    }
}
