//! Checks of ports, addresses and UDP buffer size.

use std::net::{SocketAddr, TcpListener, UdpSocket};

use engenho_host::addresses;

use super::{Check, CheckOptions, Level};

/// Minimum `net.core.rmem_max`. Below this, the kernel drops datagrams of a busy mesh.
const RECEIVE_BUFFER_WARN_BYTES: u64 = 200_000;

/// Runs the network checks.
pub(crate) fn checks(args: &CheckOptions) -> Vec<Check> {
    let running = args.is_member_running;
    let mut checks = vec![
        port(
            "api port",
            "TCP",
            args.api,
            "--api",
            TcpListener::bind(args.api).map(drop),
            running,
        ),
        port(
            "mesh port",
            "UDP",
            args.mesh,
            "--mesh",
            UdpSocket::bind(args.mesh).map(drop),
            running,
        ),
    ];
    if let Some(metrics) = args.metrics {
        let mut check = port(
            "metrics port",
            "TCP",
            metrics,
            "--metrics",
            TcpListener::bind(metrics).map(drop),
            running,
        );
        // A member starts even if the metrics port is unavailable.
        check.level = check.level.min(Level::Warn);
        checks.push(check);
    }
    checks.push(addresses());
    let overlaps = addresses::overlaps(&args.cluster_ranges, &addresses::of_host().unwrap_or_default());
    checks.extend(
        overlaps
            .into_iter()
            .map(|found| Check::new("address ranges", Level::Warn, found.message, found.remedy)),
    );
    checks.push(receive_buffer());
    checks
}

fn port(
    name: &'static str,
    protocol: &str,
    address: SocketAddr,
    flag: &str,
    bound: std::io::Result<()>,
    running: bool,
) -> Check {
    match bound {
        Ok(()) => Check::ok(name, format!("{protocol} {address} is free")),
        Err(error) if error.kind() == std::io::ErrorKind::AddrInUse && running => Check::ok(
            name,
            format!("{protocol} {address} is in use, as expected while this data directory's member is running"),
        ),
        Err(error) => {
            let found = format!("failed to bind {protocol} {address}: {error}");
            Check::new(
                name,
                Level::Fail,
                found,
                format!("choose another address with {flag} ADDR:PORT"),
            )
        }
    }
}

fn addresses() -> Check {
    let all = match addresses::of_host() {
        Ok(all) => all,
        Err(error) => {
            return Check::new(
                "addresses",
                Level::Warn,
                format!("{error:#}"),
                "check that the pod and Service CIDRs overlap no network of this host",
            );
        }
    };
    let mut found: Vec<String> = all
        .iter()
        .map(|address| format!("{} ({})", address.net.addr(), address.interface))
        .collect();
    found.truncate(16);
    match found.is_empty() {
        false => Check::ok("addresses", found.join(", ")),
        true => Check::new(
            "addresses",
            Level::Warn,
            "only loopback addresses",
            "connect this host to a network so that other members can reach it",
        ),
    }
}

fn receive_buffer() -> Check {
    let text = std::fs::read_to_string("/proc/sys/net/core/rmem_max").unwrap_or_default();
    match text.trim().parse::<u64>() {
        Ok(bytes) if bytes >= RECEIVE_BUFFER_WARN_BYTES => Check::ok(
            "receive buffer",
            format!("net.core.rmem_max is {}", foundation::human::bytes(bytes)),
        ),
        Ok(bytes) => Check::new(
            "receive buffer",
            Level::Warn,
            format!("net.core.rmem_max is {}", foundation::human::bytes(bytes)),
            "raise it with `sysctl -w net.core.rmem_max=2500000`",
        ),
        // The sysctl is not visible outside the initial network namespace.
        Err(_) => Check::new(
            "receive buffer",
            Level::Info,
            "not checked, because net.core.rmem_max cannot be read here",
            "check it in the host's network namespace",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_in_use_fails_unless_the_member_is_running() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let check = |address, running| {
            port(
                "api port",
                "TCP",
                address,
                "--api",
                TcpListener::bind(address).map(drop),
                running,
            )
            .level
        };
        assert_eq!((check(address, false), check(address, true)), (Level::Fail, Level::Ok));
        // Use port 0, because another test could take the first port once it is closed.
        assert_eq!(check("127.0.0.1:0".parse().unwrap(), false), Level::Ok);
    }
}
