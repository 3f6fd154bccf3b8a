//! Checks of what pods need of the machine: all of it is tried, and nothing is left behind.

use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::Path;
use std::time::Duration;

use engenho_engine::cri::{Client, Runtime as _, RuntimeError};
use engenho_engine::network::{Foreign, Options};
use engenho_engine::{network, proxy, runtime};

use super::{Check, Level};
use crate::run::agent::AGENT_PORT;
use crate::run::config::Runtime;

/// How long another runtime may take to answer.
const ANSWER_DEADLINE: Duration = Duration::from_secs(5);

/// All of them. A member runs without pods, too, so none of them fails. If one is `running`, the ports are its own.
pub fn checks(runtime: &Runtime, cni: Option<&Path>, running: bool) -> Vec<Check> {
    let options = Options {
        node: "doctor".to_owned(),
        foreign: cni.map(|dir| Foreign::new(dir.to_owned())),
        ..Options::default()
    };
    let all = async {
        let mut checks = match runtime {
            Runtime::None => return Vec::new(),
            Runtime::Embedded => embedded(),
            Runtime::Cri(socket) => vec![other(socket).await],
        };
        if checks.iter().all(|check| check.level < Level::Warn) {
            checks.extend(network(&options).await);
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
            let level = if problem.fatal { Level::Warn } else { Level::Info };
            Check::new("pods", level, format!("missing: {}", problem.what), problem.consequence)
        })
        .collect();
    if checks.iter().all(|check| check.level < Level::Warn) {
        checks.insert(0, Check::ok("pods", "they can run here"));
    }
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
        format!("TCP {AGENT_PORT}"),
        TcpListener::bind((Ipv4Addr::UNSPECIFIED, AGENT_PORT)).map(drop),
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
    checks
}
