//! Checks of ports and of the network's settings.

use std::net::{SocketAddr, TcpListener, UdpSocket};

use engenho_host::addresses;

use super::{Check, CheckOptions, Level};

/// Below this the kernel drops datagrams of a busy mesh.
const RECEIVE_BUFFER_WARN_BYTES: u64 = 200_000;

/// All of them.
pub fn checks(args: &CheckOptions) -> Vec<Check> {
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
        // The member goes on without.
        check.level = check.level.min(Level::Warn);
        checks.push(check);
    }
    checks.push(addresses());
    let overlaps = addresses::overlaps(&args.cluster_ranges, &addresses::of_host().unwrap_or_default());
    checks.extend(
        overlaps
            .into_iter()
            .map(|found| Check::new("address ranges", Level::Warn, found, "")),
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
            format!("{protocol} {address} is taken, and a member runs with this data directory"),
        ),
        Err(error) => {
            let found = format!("{protocol} {address} cannot be used: {error}");
            Check::new(
                name,
                Level::Fail,
                found,
                format!("choose another with {flag} ADDR:PORT"),
            )
        }
    }
}

fn addresses() -> Check {
    let all = addresses::of_host().unwrap_or_default();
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
            "none but loopback",
            "other machines cannot reach this one until it has a network",
        ),
    }
}

fn receive_buffer() -> Check {
    let text = std::fs::read_to_string("/proc/sys/net/core/rmem_max").unwrap_or_default();
    match text.trim().parse::<u64>() {
        Ok(bytes) if bytes >= RECEIVE_BUFFER_WARN_BYTES => {
            Check::ok("receive buffer", format!("up to {}", engenho_host::text::bytes(bytes)))
        }
        Ok(bytes) => Check::new(
            "receive buffer",
            Level::Warn,
            format!("up to {}", engenho_host::text::bytes(bytes)),
            "set net.core.rmem_max to 2500000 or more with sysctl",
        ),
        // A network namespace of its own does not show it.
        Err(_) => Check::ok("receive buffer", "not shown here"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_taken_port_is_a_failure_unless_our_own() {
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
        // Any free port: another test could take this one once it is closed.
        assert_eq!(check("127.0.0.1:0".parse().unwrap(), false), Level::Ok);
    }
}
