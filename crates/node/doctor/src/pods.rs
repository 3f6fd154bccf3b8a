//! Checks of what pods need of the machine: all of it is tried, and nothing is left behind.

use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::Path;
use std::time::Duration;

use engenho_engine::cri::{Client, Runtime as _, RuntimeError};
use engenho_engine::network::{Encryption, Foreign, Options};
use engenho_engine::{network, proxy, runtime};
use engenho_host::runtime::{KUBELET_PORT, Runtime};

use super::{Check, CheckOptions, Level};

/// How long another runtime may take to answer.
const ANSWER_DEADLINE: Duration = Duration::from_secs(5);

/// All of them. A member runs without pods, too, so none of them fails. If one is `running`, the ports are its own.
pub fn checks(args: &CheckOptions) -> Vec<Check> {
    let (data_dir, running) = (args.data_dir.as_path(), args.is_member_running);
    let (runtime, cni) = (&args.runtime, args.cni.as_deref());
    let options = Options {
        node: "doctor".to_owned(),
        foreign: cni.map(|dir| Foreign::new(dir.to_owned())),
        encryption: (args.is_encrypted && cni.is_none()).then(Encryption::default),
        ..Options::default()
    };
    let all = async {
        let mut checks = match runtime {
            Runtime::None => return Vec::new(),
            Runtime::Embedded => embedded(),
            Runtime::Cri(socket) => vec![other(socket).await],
        };
        if rustix::process::geteuid().is_root() {
            checks.extend((*runtime == Runtime::Embedded).then(|| overlay(data_dir)));
            checks.extend(network(&options).await);
            checks.extend(firewall(args, &options).await);
            checks.extend(ports(&options).into_iter().filter(|_| !running));
        }
        checks
    };
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(executor) => executor.block_on(all),
        Err(error) => vec![Check::new("pods", Level::Warn, error.to_string(), "check `ulimit -n`")],
    }
}

fn embedded() -> Vec<Check> {
    let mut checks: Vec<Check> = runtime::missing()
        .into_iter()
        .map(|problem| {
            let level = if problem.serious { Level::Warn } else { Level::Info };
            Check::new("pods", level, format!("missing: {}", problem.what), problem.consequence)
        })
        .collect();
    if checks.iter().all(|check| check.level < Level::Warn) {
        checks.insert(0, Check::ok("pods", "they can run here"));
    }
    checks
}

fn overlay(data_dir: &Path) -> Check {
    let place = data_dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("."));
    match runtime::try_overlay(place) {
        Ok(()) => Check::ok("overlayfs", format!("mounts in {}", place.display())),
        Err(error) => Check::new(
            "overlayfs",
            Level::Warn,
            format!("does not mount in {}: {error}", place.display()),
            "no container starts: choose a --data-dir on ext4, XFS, Btrfs or ZFS 2.2",
        ),
    }
}

/// Reports firewalls that drop the traffic of pods, and the ports that other members need.
async fn firewall(args: &CheckOptions, options: &Options) -> Vec<Check> {
    let foreign = network::foreign_firewalls(options).await;
    let is_firewalld = foreign.iter().any(|problem| problem.contains("firewall-cmd"));
    let policy = std::process::Command::new("iptables")
        .args(["-w", "5", "-S", "INPUT"])
        .output();
    let policy = policy
        .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
        .unwrap_or_default();
    let tunnel = options.tunnel.as_ref().map_or(0, |tunnel| tunnel.port);
    let (tcp, mut udp) = ([args.api.port(), KUBELET_PORT], vec![args.mesh.port(), 7444, tunnel]);
    udp.extend(options.encryption.as_ref().map(|encryption| encryption.port));
    let each = |format: fn(u16, &str) -> String, separator| {
        let all = tcp
            .map(|port| format(port, "tcp"))
            .into_iter()
            .chain(udp.iter().map(|port| format(*port, "udp")));
        all.collect::<Vec<_>>().join(separator)
    };
    let ports = if is_firewalld {
        Some(format!(
            "run `firewall-cmd --permanent {}`",
            each(|port, kind| format!("--add-port={port}/{kind}"), " ")
        ))
    } else if policy.contains("-j ufw-") && policy.contains("-P INPUT DROP") {
        Some(format!(
            "run `{}`",
            each(|port, kind| format!("ufw allow {port}/{kind}"), "; ")
        ))
    } else {
        let is_closed = !foreign.is_empty()
            || ["-P INPUT DROP", "-A INPUT -j REJECT", "-A INPUT -j DROP"]
                .iter()
                .any(|rule| policy.contains(rule));
        is_closed.then(|| format!("allow {}", each(|port, kind| format!("{port}/{kind}"), ", ")))
    };
    let mut checks: Vec<Check> = foreign
        .into_iter()
        .map(|found| Check::new("firewall", Level::Warn, found, ""))
        .collect();
    let found = "incoming connections are filtered, and other members need some ports";
    checks.extend(ports.map(|advice| Check::new("firewall", Level::Info, found, advice)));
    checks
}

async fn other(socket: &Path) -> Check {
    let ask = async {
        let client = Client::new(&socket.to_string_lossy())?.with_timeout(ANSWER_DEADLINE);
        let (version, driver) = (client.version().await?, client.cgroup_driver().await?);
        let (name, driver) = (version.runtime_name, driver.as_str_name().to_lowercase());
        Ok::<_, RuntimeError>(format!(
            "{name} {} answers, with control groups by {driver}",
            version.runtime_version
        ))
    };
    match ask.await {
        Ok(found) => Check::ok("pods", found),
        Err(error) => {
            let advice = "no pods run until it answers: start it, with its CRI plugin enabled";
            Check::new("pods", Level::Warn, error.to_string(), advice)
        }
    }
}

async fn network(options: &Options) -> Vec<Check> {
    let mut missing = network::missing(options).await;
    // That there can be no namespace is told above.
    if let Ok(Err(error)) = network::scratch(proxy::probe).await {
        let without = "Services, network policies and host ports do not work: load nf_tables, nf_nat and nf_conntrack";
        missing.push(network::Missing {
            what: error.to_string(),
            without,
        });
    }
    if missing.is_empty() {
        let found = match options.foreign {
            Some(_) => "its plugins are there, and the packet filter works",
            None if options.encryption.is_some() => "bridges, tunnels, WireGuard, limits and the packet filter work",
            None => "bridges, tunnels, limits and the packet filter work",
        };
        return vec![Check::ok("pod network", found)];
    }
    let lacks = |missing: network::Missing| Check::new("pod network", Level::Warn, missing.what, missing.without);
    missing.into_iter().map(lacks).collect()
}

/// Ports that no flag moves, and that a kubelet or flannel may have.
fn ports(options: &Options) -> Vec<Check> {
    let check = |name, port: String, bound: io::Result<()>, without| match bound {
        Ok(()) => Check::ok(name, format!("{port} is free")),
        Err(error) => Check::new(name, Level::Warn, format!("{port} cannot be used: {error}"), without),
    };
    let mut checks = vec![check(
        "agent port",
        format!("TCP {KUBELET_PORT}"),
        TcpListener::bind((Ipv4Addr::UNSPECIFIED, KUBELET_PORT)).map(drop),
        "collectors of metrics cannot reach this node: stop the kubelet that has it",
    )];
    // The tunnel of a member that was stopped stays, for its pods.
    let is_new = |name: &str| !Path::new("/sys/class/net").join(name).exists();
    let tunnel = options.tunnel.as_ref().filter(|_| options.foreign.is_none());
    checks.extend(tunnel.filter(|tunnel| is_new(&tunnel.interface)).map(|tunnel| {
        check(
            "tunnel port",
            format!("UDP {}", tunnel.port),
            UdpSocket::bind((Ipv4Addr::UNSPECIFIED, tunnel.port)).map(drop),
            "pods may not reach other machines: remove the tunnel of an earlier cluster (`ip link show type vxlan`)",
        )
    }));
    let encryption = options
        .encryption
        .as_ref()
        .filter(|_| is_new(network::WIREGUARD_INTERFACE));
    checks.extend(encryption.map(|encryption| {
        check(
            "WireGuard port",
            format!("UDP {}", encryption.port),
            UdpSocket::bind((Ipv4Addr::UNSPECIFIED, encryption.port)).map(drop),
            "pods do not reach other members: stop the program that has it",
        )
    }));
    checks
}
