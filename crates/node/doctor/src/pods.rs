//! Checks of the prerequisites for pods: container runtime, overlayfs, pod network, firewall and ports. Each feature is
//! tried and cleaned up.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, UdpSocket};
use std::path::Path;
use std::time::Duration;

use engenho_cni as network;
use engenho_cni::{Encryption, ExternalCni, Options};
use engenho_cri::{Client, Runtime as _, RuntimeError};
use engenho_host::runtime::{KUBELET_PORT, Runtime};
use engenho_proxy as proxy;
use engenho_runtime as runtime;
use foundation::paths::Paths;

use super::{Check, CheckOptions, Level, firewall};

/// Timeout of requests to an external CRI runtime.
const CRI_DEADLINE: Duration = Duration::from_secs(5);

/// Runs the pod checks. None has the level `Fail`, because a member also runs without pods. Ports are not checked while
/// a member is running. `program` is the executable of pod shims.
pub(crate) fn checks(args: &CheckOptions, program: &Path) -> Vec<Check> {
    let (data_dir, running) = (args.data_dir.as_path(), args.is_member_running);
    let runtime = &args.runtime;
    let cni = args
        .cni
        .as_deref()
        .filter(|dir| *dir != Path::new(network::CNI_CHAINED));
    let options = Options {
        node: "doctor".to_owned(),
        foreign: cni.map(|dir| ExternalCni::new(dir.to_owned())),
        encryption: (args.is_encrypted && cni.is_none()).then(Encryption::default),
        ..Options::default()
    };
    let all = async {
        let mut checks = match runtime {
            Runtime::None if rustix::process::geteuid().is_root() => return firewall::checks(args, &options).await,
            Runtime::None => return Vec::new(),
            Runtime::Embedded => embedded(),
            Runtime::Cri(socket) => {
                let mut checks = vec![external_runtime(socket).await];
                let missing = runtime::missing_controllers_for_cri().into_iter();
                checks.extend(missing.map(|found| Check::new("pods", Level::Warn, found, "")));
                checks
            }
        };
        if rustix::process::geteuid().is_root() {
            if *runtime == Runtime::Embedded {
                let paths = Paths::new(data_dir);
                checks.extend([overlay(&paths.containers), container(&paths, program).await]);
            }
            checks.extend(network(&options).await);
            checks.extend(firewall::checks(args, &options).await);
            for found in network::interfering_managers(&options).await {
                checks.push(Check::new("network manager", Level::Warn, found, ""));
            }
            checks.extend(ports(args, &options).into_iter().filter(|_| !running));
        } else {
            let found = "the pod network, the firewall and the kubelet's ports were not checked";
            checks.push(Check::new(
                "pod network",
                Level::Info,
                found,
                "run the command with sudo",
            ));
        }
        checks
    };
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(executor) => executor.block_on(all),
        Err(error) => {
            let found = format!("failed to run the pod checks: {error}");
            vec![Check::new(
                "pods",
                Level::Warn,
                found,
                "check the open file limit with `ulimit -n`",
            )]
        }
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
        checks.insert(0, Check::ok("pods", "the embedded runtime's prerequisites are met"));
    }
    checks
}

/// Runs the trial that decides whether the Node becomes Ready.
async fn container(paths: &Paths, program: &Path) -> Check {
    match runtime::try_container(&paths.containers, &paths.images, &paths.run, program).await {
        Ok(()) => Check::ok("containers", "a trial container starts"),
        Err(fault) => Check::new("containers", Level::Warn, fault.cause, fault.remedy),
    }
}

fn overlay(dir: &Path) -> Check {
    let place = dir.ancestors().find(|dir| dir.is_dir()).unwrap_or(Path::new("."));
    match runtime::try_overlay(place) {
        Ok(()) => Check::ok("overlayfs", format!("can be mounted in {}", place.display())),
        Err(error) => Check::new(
            "overlayfs",
            Level::Warn,
            format!("failed to mount in {}: {error}", place.display()),
            "containers cannot start: choose a --data-dir on ext4, XFS, Btrfs or ZFS 2.2",
        ),
    }
}

async fn external_runtime(socket: &Path) -> Check {
    let ask = async {
        let client = Client::new(&socket.to_string_lossy())?.with_timeout(CRI_DEADLINE);
        let (version, driver) = (client.version().await?, client.cgroup_driver().await?);
        let (name, driver) = (version.runtime_name, driver.as_str_name().to_lowercase());
        Ok::<_, RuntimeError>(format!(
            "{name} {} is reachable and manages control groups by {driver} (its cgroup driver)",
            version.runtime_version
        ))
    };
    match ask.await {
        Ok(found) => Check::ok("pods", found),
        Err(error) => {
            let advice =
                "pods cannot run until the container runtime is reachable: start it with its CRI plugin enabled";
            Check::new("pods", Level::Warn, error.to_string(), advice)
        }
    }
}

async fn network(options: &Options) -> Vec<Check> {
    let mut missing = network::missing(options).await;
    let failure = match network::scratch(proxy::probe).await {
        Ok(Err(error)) => Some((
            error.to_string(),
            "Services, NetworkPolicies and host ports will not work: load the kernel modules nf_tables, nf_nat and \
             nf_conntrack",
        )),
        Err(error) => Some((error.to_string(), "nftables was not checked")),
        Ok(Ok(())) => None,
    };
    missing.extend(failure.map(|(what, without)| network::MissingPrerequisite { what, without }));
    if missing.is_empty() {
        let found = match options.foreign {
            Some(_) => "the CNI plugins are installed, and nftables works",
            None if options.encryption.is_some() => "bridges, WireGuard, bandwidth limits and nftables work",
            None => "bridges, VXLAN, bandwidth limits and nftables work",
        };
        return vec![Check::ok("pod network", found)];
    }
    let lacks =
        |missing: network::MissingPrerequisite| Check::new("pod network", Level::Warn, missing.what, missing.without);
    missing.into_iter().map(lacks).collect()
}

/// Checks the fixed ports, which another kubelet or flannel may be using.
fn ports(args: &CheckOptions, options: &Options) -> Vec<Check> {
    let wildcard = match args.mesh.ip() {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let check = |name, port: String, bound: io::Result<()>, without| match bound {
        Ok(()) => Check::ok(name, format!("{port} is free")),
        Err(error) => Check::new(name, Level::Warn, format!("failed to bind {port}: {error}"), without),
    };
    let mut checks = vec![check(
        "agent port",
        format!("TCP {KUBELET_PORT} (kubelet)"),
        TcpListener::bind((wildcard, KUBELET_PORT)).map(drop),
        "metrics scrapers cannot reach this node's kubelet: stop the other kubelet that uses the port",
    )];
    // A stopped member leaves its VXLAN interface in place for its pods, and that interface holds the port.
    let is_new = |name: &str| !Path::new("/sys/class/net").join(name).exists();
    let tunnel = options
        .tunnel
        .as_ref()
        .filter(|_| options.foreign.is_none() && options.encryption.is_none());
    checks.extend(tunnel.filter(|tunnel| is_new(&tunnel.interface)).map(|tunnel| {
        check(
            "tunnel port",
            format!("UDP {} (VXLAN)", tunnel.port),
            UdpSocket::bind((wildcard, tunnel.port)).map(drop),
            "pods may not reach other nodes: remove a leftover VXLAN interface (`ip link show type vxlan`)",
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
            UdpSocket::bind((wildcard, encryption.port)).map(drop),
            "pods cannot reach other nodes: stop the program that uses the port",
        )
    }));
    checks
}
