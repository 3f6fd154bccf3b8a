//! Defaults for IPv6: dual-stack listeners, and the CIDRs of a cluster that is created on a host without IPv4.
//!
//! Other members listen on IPv4 only, because a host behind NAT often has a public IPv6 address. The host's addresses
//! count only at the first start: after a reboot, either family may come up first.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_doctor::CheckOptions;
use engenho_host::addresses;
use engenho_member::keys::KeyStore;
use engenho_settings::config::{Mode, RunConfig};
use engenho_settings::source::ConfigSource;
use foundation::file;
use ipnet::IpNet;

use crate::cli::{EffectiveConfig, Origin};

/// File in the data directory of a member that needed IPv6 when it created or joined its cluster.
const MARKER: &str = "ipv6";
const POD_CIDR: &str = "fd00:244::/56";
const SERVICE_CIDR: &str = "fd00:96::/112";
/// Time that a host with only IPv6 addresses gets for a DHCP lease, in seconds.
const DHCP_WAIT_S: u32 = 10;

/// Adapts the wildcard listeners and the default CIDRs. `is_new` is true if the member has no cluster yet.
pub(super) async fn adapt(
    config: &mut RunConfig,
    source: &ConfigSource,
    key_store: &KeyStore,
    is_new: bool,
) -> Result<()> {
    if is_bound_to_ipv4(config.api, config.mesh) {
        return Ok(());
    }
    let marker = config.data_dir.join(MARKER);
    if is_new && first_start_needs_ipv6(config).await {
        if has_default_cidrs(&source.effective) {
            (config.pod_cidr, config.service_cidr) = (POD_CIDR.to_owned(), SERVICE_CIDR.to_owned());
        }
        file::replace(&marker, "", file::PRIVATE).with_context(|| format!("failed to write {}", marker.display()))?;
    } else if is_new && marker.exists() {
        // Left by a join that failed.
        std::fs::remove_file(&marker).with_context(|| format!("failed to remove {}", marker.display()))?;
    }
    let is_ipv6_cluster = key_store
        .keys()
        .is_some_and(|keys| is_ipv6_range(&keys.stored.info.service_cidr));
    // The first of these becomes the host in the API's URL.
    let advertised = config.advertise.iter().find_map(|host| host.parse::<IpAddr>().ok());
    let given = advertised.or(config.node_ips.first().copied());
    let has_ipv6_peer = source.join_secret.join_peers.iter().any(|peer| peer.starts_with('['));
    if marker.exists() || is_ipv6_cluster || has_ipv6_peer || given.is_some_and(|address| address.is_ipv6()) {
        (config.api, config.mesh) = (dual_stack(config.api), dual_stack(config.mesh));
    }
    Ok(())
}

/// Adapts the addresses and CIDRs that `engenho doctor` checks. Unlike [`adapt`], it neither waits nor writes.
pub(crate) fn adapt_checks(options: &mut CheckOptions, flags: &EffectiveConfig) {
    let needs_ipv6 = options.data_dir.join(MARKER).exists()
        || is_ipv6_range(&flags.values("service-cidr").join(","))
        || is_host_ipv6_only();
    if !needs_ipv6 || is_bound_to_ipv4(options.api, options.mesh) {
        return;
    }
    (options.api, options.mesh) = (dual_stack(options.api), dual_stack(options.mesh));
    if has_default_cidrs(flags) {
        let defaults = [POD_CIDR, SERVICE_CIDR].into_iter();
        options.cluster_ranges = defaults.filter_map(|cidr| cidr.parse::<IpNet>().ok()).collect();
    }
}

/// A member that is bound to IPv4 addresses, such as 127.0.0.1, does not depend on the host's others.
fn is_bound_to_ipv4(api: SocketAddr, mesh: SocketAddr) -> bool {
    !api.ip().is_unspecified() && !mesh.ip().is_unspecified() && mesh.is_ipv4()
}

fn has_default_cidrs(flags: &EffectiveConfig) -> bool {
    flags.origin("pod-cidr") == Origin::Default && flags.origin("service-cidr") == Origin::Default
}

fn is_host_ipv6_only() -> bool {
    let host = addresses::of_host().unwrap_or_default();
    are_ipv6_only(host.iter().map(|address| address.net.addr()))
}

async fn first_start_needs_ipv6(config: &RunConfig) -> bool {
    let is_required = match &config.mode {
        Mode::Up => is_ipv6_range(&config.service_cidr),
        Mode::Join { ticket, .. } => {
            let peers = ticket
                .addresses
                .iter()
                .filter_map(|peer| peer.parse::<SocketAddr>().ok());
            are_ipv6_only(peers.map(|peer| peer.ip()))
        }
    };
    if is_required {
        return true;
    }
    for _ in 0..DHCP_WAIT_S {
        if !is_host_ipv6_only() {
            return false;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    tracing::info!("this host has no IPv4 address; using IPv6");
    true
}

/// Returns whether there are addresses, and all are IPv6.
fn are_ipv6_only(addresses: impl Iterator<Item = IpAddr>) -> bool {
    let mut addresses = addresses.peekable();
    addresses.peek().is_some() && addresses.all(|address| address.is_ipv6())
}

/// Returns whether a comma-separated list of CIDRs is a single IPv6 CIDR.
fn is_ipv6_range(cidrs: &str) -> bool {
    matches!(cidrs.parse::<IpNet>(), Ok(IpNet::V6(_)))
}

/// Turns `0.0.0.0` into `[::]`, which accepts both families.
fn dual_stack(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv6Addr::UNSPECIFIED.into());
    }
    address
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offline_and_dual_stack_hosts_and_clusters_stay_on_ipv4() {
        let of = |all: &str| are_ipv6_only(all.split_whitespace().map(|address| address.parse::<IpAddr>().unwrap()));
        assert_eq!(
            ["", "2001:db8::1 192.0.2.1", "2001:db8::1 fd00::1"].map(of),
            [false, false, true]
        );
        let ranges = ["10.96.0.0/12", "10.96.0.0/12,fd00:96::/112", SERVICE_CIDR];
        assert_eq!(ranges.map(is_ipv6_range), [false, false, true]);
    }

    #[test]
    fn doctor_checks_the_listeners_and_cidrs_of_an_ipv6_member() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(MARKER), "").unwrap();
        let checked = |address: &str| {
            let mut options = CheckOptions {
                data_dir: dir.path().to_owned(),
                is_member_running: false,
                default_name: String::new(),
                api: address.parse().unwrap(),
                mesh: address.parse().unwrap(),
                metrics: None,
                runtime: engenho_host::runtime::Runtime::None,
                cluster_ranges: Vec::new(),
                cni: None,
                is_encrypted: false,
            };
            adapt_checks(&mut options, &EffectiveConfig::default());
            format!("{} {} {:?}", options.api, options.mesh, options.cluster_ranges)
        };
        assert_eq!(checked("0.0.0.0:1"), "[::]:1 [::]:1 [fd00:244::/56, fd00:96::/112]");
        assert_eq!(checked("127.0.0.1:1"), "127.0.0.1:1 127.0.0.1:1 []");
    }

    #[test]
    fn only_wildcard_listeners_become_dual_stack() {
        let of = |address: &str| dual_stack(address.parse().unwrap()).to_string();
        assert_eq!(
            ["0.0.0.0:16443", "127.0.0.1:6443"].map(of),
            ["[::]:16443", "127.0.0.1:6443"]
        );
    }
}
