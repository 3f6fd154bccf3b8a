//! Checks of the host's firewall: whether it drops pod traffic, and which ports it must allow.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use engenho_admin::SOCKET_NAME;
use engenho_cni::{self as network, Options};
use engenho_host::addresses;
use engenho_host::runtime::{KUBELET_PORT, Runtime};
use engenho_pods::OpenPorts;
use foundation::unix_socket::ShortPath;
use tokio::net::UnixStream;
use tokio::process::Command;

use super::{Check, CheckOptions, Level};

const NAME: &str = "firewall";
const FIREWALLD: &str = "inet firewalld";
/// Timeout of a query to firewalld.
const QUERY_TIMEOUT: Duration = Duration::from_secs(15);
/// The TCP ports on which the gateway serves Ingresses.
const INGRESS_PORTS: [u16; 2] = [80, 443];
/// Default UDP port of image sharing.
const CONTENT_PORT: u16 = 7444;
/// UDP port of the beacons by which members find each other after their addresses changed.
const BEACON_PORT: u16 = 26_471;
/// Ports that only the host's own pods use: cluster DNS and HTTP contracts.
const POD_PORTS: [u16; 2] = [10_253, 10_270];

/// Ports that one kind of client needs.
#[derive(Debug, PartialEq, Eq)]
struct Group {
    purpose: &'static str,
    tcp: BTreeSet<u16>,
    udp: BTreeSet<u16>,
}

/// Reports host firewalls that drop pod traffic, and the ports that other members and clients need.
pub(crate) async fn checks(args: &CheckOptions, options: &Options) -> Vec<Check> {
    let mut found = network::inspect_firewalls(options).await;
    if args.runtime == Runtime::None {
        found.blocking.clear();
    }
    let mut failures = found.failures;
    let policy = network::iptables_input().await.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            failures.push(format!(
                "failed to read the iptables rules, which may close the members' ports: {error}"
            ));
        }
        String::new()
    });
    let mut checks: Vec<Check> = found
        .blocking
        .into_iter()
        .chain(failures)
        .map(|found| Check::new(NAME, Level::Warn, found, ""))
        .collect();
    if found.lacks_nft {
        let found = "nftables rules were not checked, because `nft` is not on the PATH";
        let advice = "install nftables if this host has a firewall";
        checks.push(Check::new(NAME, Level::Info, found, advice));
    }
    let zone = match found.filtering_input.iter().any(|table| table == FIREWALLD) {
        true => firewalld_zone().await,
        false => None,
    };
    let open = member_pid(&args.data_dir).await.map(engenho_pods::open_ports);
    for group in groups(args, options, &open.unwrap_or_default()) {
        let advice = advice(&found.filtering_input, &policy, zone.as_deref(), &group);
        let found = format!("the host firewall filters incoming connections{}", group.purpose);
        checks.extend(advice.map(|advice| Check::new(NAME, Level::Info, found, advice)));
    }
    checks
}

/// Returns the zone of the host's main interface. A port that is open in another zone has no effect there.
async fn firewalld_zone() -> Option<String> {
    let main = addresses::of_host().ok()?.into_iter().next()?.interface;
    for query in [
        format!("--get-zone-of-interface={main}"),
        "--get-default-zone".to_owned(),
    ] {
        let mut command = Command::new("firewall-cmd");
        command.arg(query).stdin(Stdio::null()).kill_on_drop(true);
        let output = tokio::time::timeout(QUERY_TIMEOUT, command.output()).await.ok()?.ok()?;
        let zone = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        // The name becomes part of a command that is pasted into a shell.
        let is_name = !zone.is_empty() && zone.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
        if output.status.success() && is_name {
            return Some(zone);
        }
    }
    None
}

async fn member_pid(data_dir: &Path) -> Option<i32> {
    let socket = ShortPath::new(data_dir, SOCKET_NAME).ok()?;
    UnixStream::connect(socket.path()).await.ok()?.peer_cred().ok()?.pid()
}

/// Returns the ports that follow from the settings, and then those that the running member has `open` besides.
fn groups(args: &CheckOptions, options: &Options, open: &OpenPorts) -> Vec<Group> {
    let mut members = Group {
        purpose: ", and other members need these ports",
        tcp: [args.api.port()].into(),
        udp: [args.mesh.port(), CONTENT_PORT, BEACON_PORT].into(),
    };
    if args.runtime != Runtime::None {
        members.tcp.extend([KUBELET_PORT, engenho_volume_agent::PORT]);
        let encrypted = options.encryption.as_ref().map(|it| it.port);
        members
            .udp
            .extend(encrypted.or(options.tunnel.as_ref().map(|tunnel| tunnel.port)));
    }
    let gateway = Group {
        purpose: ": on a control member, clients need these ports for Ingresses and the present Gateways",
        tcp: &open.gateway_tcp | &BTreeSet::from(INGRESS_PORTS),
        udp: open.gateway_udp.clone(),
    };
    // The member holds the gateway's sockets too.
    let rest = |open: &BTreeSet<u16>, named: [&BTreeSet<u16>; 2]| -> BTreeSet<u16> {
        let is_named = |port: &u16| POD_PORTS.contains(port) || named.iter().any(|ports| ports.contains(port));
        open.iter().copied().filter(|port| !is_named(port)).collect()
    };
    let others = Group {
        purpose: ": if Prometheus, a load balancer or another client uses these further ports of the member, it needs them too",
        tcp: rest(&open.tcp, [&members.tcp, &gateway.tcp]),
        udp: rest(&open.udp, [&members.udp, &gateway.udp]),
    };
    let mut groups = vec![members, gateway, others];
    groups.retain(|group| !group.tcp.is_empty() || !group.udp.is_empty());
    groups
}

/// Returns the way to open a group's ports, if nftables `tables` or the iptables `policy` filter incoming connections.
fn advice(tables: &[String], policy: &str, zone: Option<&str>, group: &Group) -> Option<String> {
    let each = |prefix: &str, separator: &str| {
        let tcp = group.tcp.iter().map(|port| format!("{prefix}{port}/tcp"));
        let udp = group.udp.iter().map(|port| format!("{prefix}{port}/udp"));
        tcp.chain(udp).collect::<Vec<_>>().join(separator)
    };
    if tables.iter().any(|table| table == FIREWALLD) {
        let zone = zone.map(|zone| format!("--zone={zone} ")).unwrap_or_default();
        let flags = zone + &each("--add-port=", " ");
        // A reload would interrupt traffic, and several of them look like a flapping link.
        Some(format!(
            "run `firewall-cmd --permanent {flags} && firewall-cmd {flags}`"
        ))
    } else if policy.contains("-j ufw-") && policy.contains("-P INPUT DROP") {
        Some(format!("run `{}`", each("ufw allow ", "; ")))
    } else {
        let is_closed = !tables.is_empty()
            || ["-P INPUT DROP", "-A INPUT -j REJECT", "-A INPUT -j DROP"]
                .iter()
                .any(|rule| policy.contains(rule));
        is_closed.then(|| format!("allow {}", each("", ", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn firewalld_advice_takes_effect_at_once() {
        let group = Group {
            purpose: "",
            tcp: [6443].into(),
            udp: [7443].into(),
        };
        assert_eq!(
            advice(&["inet firewalld".to_owned()], "", Some("home"), &group).unwrap(),
            "run `firewall-cmd --permanent --zone=home --add-port=6443/tcp --add-port=7443/udp \
             && firewall-cmd --zone=home --add-port=6443/tcp --add-port=7443/udp`"
        );
        assert_eq!(advice(&[], "-P INPUT ACCEPT", None, &group), None);
    }

    #[test]
    fn every_open_port_is_named_once() {
        let named = |runtime, open: &OpenPorts| {
            let args = CheckOptions {
                data_dir: "/nonexistent".into(),
                is_member_running: true,
                default_name: "n1".to_owned(),
                api: ([0, 0, 0, 0], 6443).into(),
                mesh: ([0, 0, 0, 0], 7443).into(),
                metrics: None,
                runtime,
                cluster_ranges: Vec::new(),
                cni: None,
                is_encrypted: false,
            };
            let groups = groups(&args, &Options::default(), open);
            Vec::from_iter(
                groups
                    .iter()
                    .filter_map(|group| advice(&[], "-P INPUT DROP", None, group)),
            )
        };
        assert_eq!(
            named(Runtime::None, &OpenPorts::default()),
            ["allow 6443/tcp, 7443/udp, 7444/udp, 26471/udp", "allow 80/tcp, 443/tcp"]
        );
        let mut open = OpenPorts::default();
        (open.tcp, open.udp) = ([2379, 6443, 8443, 10_253, 10_259].into(), [7443, 10_253].into());
        (open.gateway_tcp, open.gateway_udp) = ([80, 8443].into(), [53].into());
        let expected = [
            "allow 6443/tcp, 10250/tcp, 10271/tcp, 7443/udp, 7444/udp, 8472/udp, 26471/udp",
            "allow 80/tcp, 443/tcp, 8443/tcp, 53/udp",
            "allow 2379/tcp, 10259/tcp",
        ];
        assert_eq!(named(Runtime::Embedded, &open), expected);
    }
}
