//! Virtual IPs that may not lead to this cluster: those outside the members' networks, and those of its original.

use std::collections::BTreeSet;
use std::net::IpAddr;

use engenho_apimachinery::storage_key;
use engenho_member::announce::NodeAnnouncement;
use engenho_routing::{ADDRESS_SETTINGS, API_VIP_KEY, POOL_KEY, Pool};
use foundation::finding::Finding;
use ipnet::IpNet;
use revoada_core::Class;
use serde_json::Value;

use crate::{AdminService, ApiVip};

/// Number of networks that a warning suggests.
const NETWORKS_LISTED: usize = 3;

/// The value of a setting, and whether only the ConfigMap has it.
#[derive(Clone, Copy)]
struct Setting<'a> {
    value: &'a str,
    is_only_stored: bool,
}

impl<'a> Setting<'a> {
    /// The stored value is the one in effect. The flags stand in for it on a member without a replica.
    fn of(stored: Option<&'a str>, flags: &'a [String]) -> Option<Self> {
        let value = stored.or(flags.first().map(String::as_str))?;
        let is_only_stored = flags.iter().all(|flag| flag != value);
        Some(Self { value, is_only_stored })
    }
}

impl AdminService {
    /// Returns the API's virtual IP, unless this cluster is restored and has not taken it. It may then lead to the
    /// original, which accepts the same certificates.
    pub(crate) fn own_api_vip(&self) -> Option<ApiVip> {
        let vip = (self.api_vip)()?;
        let view = self.member.membership_view();
        let Some(recovery) = view.last_recovery() else {
            return Some(vip);
        };
        let peers = self.member.watch_peer_states().borrow().clone();
        let mut of_epoch = peers
            .values()
            .filter(|peer| peer.liveness.is_alive() && peer.heartbeat.recovered_ms == Some(recovery.proposed_ms));
        let is_taken = of_epoch.any(|peer| {
            let report = NodeAnnouncement::of(&peer.announcement).traffic;
            report.is_some_and(|report| report.took_api_at == Some(vip.api.ip()))
        });
        is_taken.then_some(vip)
    }

    pub(crate) fn virtual_ip_findings(&self) -> Vec<Finding> {
        let (view, peers) = (
            self.member.membership_view(),
            self.member.watch_peer_states().borrow().clone(),
        );
        let (mut networks, mut pools, mut api_vips) = (BTreeSet::new(), Vec::new(), Vec::new());
        for (id, peer) in peers.iter().filter(|(_, peer)| peer.liveness.is_alive()) {
            let report = NodeAnnouncement::of(&peer.announcement).traffic.unwrap_or_default();
            networks.extend(
                report
                    .networks
                    .iter()
                    .filter_map(|network| Some(network.parse::<IpNet>().ok()?.trunc())),
            );
            if view.chain().class(id) == Some(Class::Control) {
                pools.extend(report.pool);
                api_vips.extend(report.api_vip.map(|address| address.to_string()));
            }
        }
        let key = storage_key::namespaced(storage_key::CONFIG_MAPS, "kube-system", ADDRESS_SETTINGS);
        let stored = self.stores.current().and_then(|store| store.get(key.as_bytes()));
        let stored: Option<Value> = stored.and_then(|stored| serde_json::from_slice(&stored.value).ok());
        let stored = |key: &str| stored.as_ref()?["data"][key].as_str();
        let followed = (self.api_vip)().map(|vip| vip.api.ip().to_string());
        let mut all = findings(
            Setting::of(stored(API_VIP_KEY).or(followed.as_deref()), &api_vips),
            Setting::of(stored(POOL_KEY), &pools),
            &Vec::from_iter(networks),
        );
        let not_taken = followed.filter(|_| self.own_api_vip().is_none());
        all.extend(not_taken.map(|address| {
            let message = format!(
                "--api-vip {address} may lead to the original of this restored or recovered cluster, so new kubeconfigs \
                 and tickets have this member's address until the cluster has taken it"
            );
            Finding::notice("ApiVipNotTaken", message, "").about("setting", API_VIP_KEY)
        }));
        all
    }
}

/// Members that cannot hold addresses announce no networks, so nothing is known if `networks` is empty.
fn findings(api_vip: Option<Setting<'_>>, pool: Option<Setting<'_>>, networks: &[IpNet]) -> Vec<Finding> {
    if networks.is_empty() {
        return Vec::new();
    }
    let listed = Vec::from_iter(networks.iter().take(NETWORKS_LISTED).map(IpNet::to_string)).join(" or ");
    let remedy = |key: &str, setting: Setting<'_>| match setting.is_only_stored {
        true => format!(
            "otherwise set --{key} within {listed} on a control member, or remove {key} from the ConfigMap \
             kube-system/{ADDRESS_SETTINGS}"
        ),
        false => format!("otherwise set --{key} within {listed} on every member that has the flag"),
    };
    let api_vip = api_vip.and_then(|setting| {
        let address: IpAddr = setting.value.parse().ok()?;
        networks.iter().all(|network| !network.contains(&address)).then(|| {
            let message = format!(
                "--api-vip {address} is in no live member's network, so it is reachable only if a router sends it to \
                 the members"
            );
            let remedy = format!("{}, and issue kubeconfigs again", remedy(API_VIP_KEY, setting));
            Finding::notice("VirtualIpOutside", message, remedy).about("setting", API_VIP_KEY)
        })
    });
    let pool = pool.and_then(|setting| {
        let outside = setting.value.parse::<Pool>().ok()?.outside(networks)?;
        let message = format!(
            "--lb-pool has addresses in no live member's network ({outside}), so they are reachable only if a router \
             sends them to the members"
        );
        Some(Finding::notice("VirtualIpOutside", message, remedy(POOL_KEY, setting)).about("setting", POOL_KEY))
    });
    api_vip.into_iter().chain(pool).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_outside_all_networks_are_named_with_their_source() {
        let flags = ["192.0.2.50".to_owned()];
        let (api_vip, pool) = (Setting::of(None, &flags), Setting::of(Some("192.0.2.200/30"), &[]));
        let on = |networks: &[&str]| {
            let networks = Vec::from_iter(networks.iter().map(|it| it.parse().unwrap()));
            Vec::from_iter(findings(api_vip, pool, &networks).iter().map(Finding::to_string))
        };
        assert_eq!(on(&[]), [""; 0]);
        assert_eq!(on(&["198.51.100.0/24", "192.0.2.0/24"]), [""; 0]);
        let [api_vip, pool] = on(&["198.51.100.0/24"]).try_into().unwrap();
        assert!(api_vip.starts_with("--api-vip 192.0.2.50 ") && api_vip.contains("within 198.51.100.0/24 on every"));
        assert!(pool.contains("(192.0.2.200-192.0.2.203)") && pool.contains("remove lb-pool from the ConfigMap"));
    }
}
