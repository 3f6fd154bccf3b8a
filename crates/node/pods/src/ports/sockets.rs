//! The listening sockets of the host's network namespace.

mod diag;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use engenho_cni::Protocol;
use foundation::input;

/// Socket states: a listening TCP socket, and a UDP socket that is not connected.
const LISTEN: &str = "0A";
const UNCONNECTED: &str = "07";
/// Maximum number of sockets that are taken from one table.
const SOCKETS_MAX: usize = 4096;
/// Number of consecutive scans after which any socket counts as a server.
const SCANS_MAX: u8 = 4;
/// Number of scans in a row that unchanged socket counts may replace. One server may have closed while another opened.
const SKIPS_MAX: u8 = 2;
/// Process name of the gateway's data plane, which keeps its sockets while the member restarts.
const GATEWAY: &str = "engenho-gateway";

/// A socket that accepts connections or datagrams from anyone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Socket {
    pub protocol: Protocol,
    pub address: SocketAddr,
    /// True if this member or its gateway has it open.
    pub is_ours: bool,
}

impl Socket {
    /// Returns whether it receives traffic to an address of the host. An IPv6 wildcard is taken to be dual-stack.
    pub(crate) fn accepts(&self, address: IpAddr) -> bool {
        let bound = self.address.ip();
        bound == address || bound.is_unspecified() && (bound.is_ipv6() || address.is_ipv4())
    }
}

/// Returns the number of consecutive scans after which a socket counts as a server. A client's UDP socket looks like a
/// server's, but does not last.
fn scans_needed(protocol: Protocol, port: u16) -> u8 {
    match (protocol, port) {
        // The kernel's default ephemeral ports.
        (Protocol::Udp, 32_768..) => SCANS_MAX,
        // DNS resolvers choose a random unprivileged port for each query.
        (Protocol::Udp, 1_024..) => 2,
        _ => 1,
    }
}

/// Lists sockets repeatedly.
#[derive(Debug, Default)]
pub(crate) struct Scanner {
    /// Set once sock_diag has failed, because each attempt can make the kernel run `modprobe`.
    lacks_diag: bool,
    /// By inode: the number of scans that saw a socket, and whether it is ours once that is known.
    seen: BTreeMap<u64, (u8, Option<bool>)>,
    /// The servers of the last scan. `None` before the first.
    servers: Option<BTreeSet<(Protocol, SocketAddr)>>,
    /// The last scan, if it has left no socket undecided.
    settled: Option<Settled>,
}

#[derive(Debug)]
struct Settled {
    counts: Vec<u64>,
    sockets: Vec<Socket>,
    skips: u8,
}

impl Scanner {
    /// Returns the host's servers. A scan walks the kernel's hash tables however empty they are, so some are skipped
    /// while the host has as many sockets as before. Blocking.
    pub(crate) fn servers(&mut self) -> Vec<Socket> {
        let counts = socket_counts();
        if let Some(last) = &mut self.settled
            && last.counts == counts
            && last.skips < SKIPS_MAX
        {
            last.skips += 1;
            return last.sockets.clone();
        }
        let sockets = self.scan();
        let is_settled = !counts.is_empty() && self.seen.values().all(|(_, is_ours)| is_ours.is_some());
        self.settled = is_settled.then(|| Settled {
            counts,
            sockets: sockets.clone(),
            skips: 0,
        });
        sockets
    }

    fn scan(&mut self) -> Vec<Socket> {
        let tcp = (!self.lacks_diag).then(diag::tcp_listeners).flatten();
        self.lacks_diag = tcp.is_none();
        let tcp = tcp.unwrap_or_else(|| read_tables("tcp", Protocol::Tcp));
        let mut found = Vec::new();
        for (protocol, listed) in [(Protocol::Tcp, tcp), (Protocol::Udp, read_tables("udp", Protocol::Udp))] {
            found.extend(listed.into_iter().map(|(address, inode)| (protocol, address, inode)));
        }
        self.servers_among(&found)
    }

    /// Records one scan, with the inode of each socket, and returns the servers.
    fn servers_among(&mut self, found: &[(Protocol, SocketAddr, u64)]) -> Vec<Socket> {
        let (before, mut ours) = (std::mem::take(&mut self.seen), None);
        let mut sockets = Vec::new();
        for &(protocol, address, inode) in found {
            let (scans, mut is_ours) = before.get(&inode).copied().unwrap_or_default();
            let scans = scans.saturating_add(1);
            // Neither a restart of the server nor one of the member may free a port.
            let was_server = self
                .servers
                .as_ref()
                .is_none_or(|servers| servers.contains(&(protocol, address)));
            if was_server || scans >= scans_needed(protocol, address.port()) {
                let find = || ours.get_or_insert_with(our_inodes).contains(&inode);
                sockets.push(Socket {
                    protocol,
                    address,
                    is_ours: *is_ours.get_or_insert_with(find),
                });
            }
            self.seen.insert(inode, (scans, is_ours));
        }
        self.servers = Some(sockets.iter().map(|socket| (socket.protocol, socket.address)).collect());
        sockets
    }
}

/// Returns the numbers of TCP and UDP sockets in each IP family.
fn socket_counts() -> Vec<u64> {
    let read = |name| input::read_to_string(Path::new("/proc/thread-self/net").join(name), input::FILE_BYTES_MAX);
    let tables = ["sockstat", "sockstat6"].map(|name| read(name).unwrap_or_default());
    counts_in(&tables.concat())
}

fn counts_in(sockstat: &str) -> Vec<u64> {
    let count = |line: &str| {
        let (protocol, rest) = line.split_once(": inuse ")?;
        let count = rest.split(' ').next()?.parse().ok();
        count.filter(|_| matches!(protocol, "TCP" | "TCP6" | "UDP" | "UDP6"))
    };
    sockstat.lines().filter_map(count).collect()
}

/// Returns the servers in a protocol's tables in `/proc/net`.
fn read_tables(name: &str, protocol: Protocol) -> Vec<(SocketAddr, u64)> {
    let files = ["", "6"].map(|family| File::open(format!("/proc/thread-self/net/{name}{family}")));
    let files = files.into_iter().flatten();
    files
        .flat_map(|file| listening(BufReader::new(file), protocol))
        .collect()
}

/// Returns the address and inode of each server in a socket table.
///
/// The kernel lists listening TCP sockets first. `procfs` would read on through all connections, which takes seconds
/// on a busy host.
fn listening(table: impl BufRead, protocol: Protocol) -> Vec<(SocketAddr, u64)> {
    let mut found = Vec::new();
    for line in table.lines().skip(1).map_while(Result::ok) {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, local, _, state, _, _, _, _, _, inode, ..] = fields[..] else {
            continue;
        };
        match (protocol, state) {
            _ if found.len() == SOCKETS_MAX => break,
            (Protocol::Tcp, LISTEN) | (Protocol::Udp, UNCONNECTED) => {
                found.extend(parse_address(local).zip(inode.parse().ok()));
            }
            (Protocol::Tcp, _) => break,
            _ => {}
        }
    }
    found
}

/// Parses `ADDRESS:PORT` in hexadecimal. The address consists of 32-bit words in host byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for at in (0..address.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(address.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    }
    let v4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
    let address = v4
        .or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from))
        .ok()?;
    Some(SocketAddr::new(
        address.to_canonical(),
        u16::from_str_radix(port, 16).ok()?,
    ))
}

/// The ports on which a member and its gateway accept traffic from other hosts.
#[derive(Debug, Default)]
pub struct OpenPorts {
    /// The member's TCP ports.
    pub tcp: BTreeSet<u16>,
    /// The member's UDP ports.
    pub udp: BTreeSet<u16>,
    /// The gateway's TCP ports.
    pub gateway_tcp: BTreeSet<u16>,
    /// The gateway's UDP ports.
    pub gateway_udp: BTreeSet<u16>,
}

/// Returns the open ports of the member with this process ID, in the caller's network namespace. Blocking.
pub fn open_ports(pid: i32) -> OpenPorts {
    let member = inodes([PathBuf::from(format!("/proc/{pid}"))].into_iter());
    let gateway = inodes(gateways());
    let ports = |name, protocol, inodes: &BTreeSet<u64>| {
        let mut sockets = read_tables(name, protocol);
        sockets.retain(|(address, inode)| inodes.contains(inode) && !address.ip().is_loopback());
        let ports = sockets.into_iter().map(|(address, _)| address.port());
        // Leave out the ephemeral ports of UDP clients.
        BTreeSet::from_iter(ports.filter(|port| scans_needed(protocol, *port) < SCANS_MAX))
    };
    OpenPorts {
        tcp: ports("tcp", Protocol::Tcp, &member),
        udp: ports("udp", Protocol::Udp, &member),
        gateway_tcp: ports("tcp", Protocol::Tcp, &gateway),
        gateway_udp: ports("udp", Protocol::Udp, &gateway),
    }
}

/// Returns the inodes of the sockets that this process and the gateway have open.
fn our_inodes() -> BTreeSet<u64> {
    inodes(gateways().chain([PathBuf::from("/proc/self")]))
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// Returns the directories in `/proc` of the gateway's processes.
fn gateways() -> impl Iterator<Item = PathBuf> {
    let is_gateway = |process: &PathBuf| {
        input::read_to_string(process.join("comm"), input::FILE_BYTES_MAX).is_ok_and(|name| name.trim() == GATEWAY)
    };
    entries(Path::new("/proc")).filter(is_gateway)
}

/// Returns the inodes of the sockets that these processes have open.
fn inodes(processes: impl Iterator<Item = PathBuf>) -> BTreeSet<u64> {
    let descriptors = processes.flat_map(|process| Vec::from_iter(entries(&process.join("fd"))));
    let inode = |descriptor: PathBuf| {
        let target = std::fs::read_link(descriptor).ok()?;
        target
            .to_str()?
            .strip_prefix("socket:[")?
            .strip_suffix(']')?
            .parse()
            .ok()
    };
    descriptors.filter_map(inode).collect()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn socket_counts_are_those_of_tcp_and_udp() {
        let sockstat = "sockets: used 9\nTCP: inuse 3 orphan 0 tw 7\nUDP: inuse 2 mem 1\nRAW: inuse 1\nTCP6: inuse 4\n";
        assert_eq!(counts_in(sockstat), [3, 2, 4]);
    }

    #[test]
    fn new_server_is_found_even_if_another_has_closed() {
        let closed = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut scanner = Scanner::default();
        scanner.servers();
        let opened = TcpListener::bind("127.0.0.1:0").unwrap();
        drop(closed);
        let servers = (0..=SKIPS_MAX).fold(Vec::new(), |_, _| scanner.servers());
        assert!(servers.iter().any(|it| it.address == opened.local_addr().unwrap()));
    }

    #[test]
    fn servers_are_found_and_udp_clients_are_not() {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        let [server, client] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        client.connect(server.local_addr().unwrap()).unwrap();
        let mut scanner = Scanner::default();
        let mut has = |protocol, address: std::io::Result<SocketAddr>| {
            scanner.scan().contains(&Socket {
                protocol,
                address: address.unwrap(),
                is_ours: true,
            })
        };
        assert!(has(Protocol::Tcp, tcp.local_addr()));
        assert!((0..SCANS_MAX).all(|_| !has(Protocol::Udp, client.local_addr())));
        assert!(has(Protocol::Udp, server.local_addr()));
    }

    #[test]
    fn sock_diag_lists_the_same_listeners_as_proc() {
        let hosts = ["127.0.0.1", "0.0.0.0", "::1", "::", "::ffff:127.0.0.1"].repeat(20);
        let listeners = Vec::from_iter(hosts.into_iter().flat_map(|host| TcpListener::bind((host, 0))));
        let bound = listeners.iter().map(|listener| listener.local_addr().unwrap());
        let bound = BTreeSet::from_iter(bound.map(|at| SocketAddr::new(at.ip().to_canonical(), at.port())));
        let ours =
            |all: Vec<(SocketAddr, u64)>| BTreeMap::from_iter(all.into_iter().filter(|(at, _)| bound.contains(at)));
        let Some(listed) = diag::tcp_listeners().map(ours) else {
            return println!("skipped: the kernel has no tcp_diag");
        };
        assert_eq!(listed.len(), bound.len());
        assert_eq!(listed, ours(read_tables("tcp", Protocol::Tcp)));
    }

    #[test]
    fn udp_socket_on_an_unprivileged_port_counts_once_it_lasts_and_through_a_restart() {
        let mut scanner = Scanner::default();
        let mut scan = |sockets: &[(u16, u64)]| {
            let found = sockets
                .iter()
                .map(|(port, inode)| (Protocol::Udp, ([0, 0, 0, 0], *port).into(), *inode));
            let servers = scanner.servers_among(&Vec::from_iter(found));
            Vec::from_iter(servers.iter().map(|socket| socket.address.port()))
        };
        assert!(scan(&[]).is_empty());
        assert_eq!(scan(&[(53, 1), (1_194, 2), (20_000, 3)]), [53]);
        assert_eq!(scan(&[(1_194, 2), (20_001, 4), (40_000, 5)]), [1_194]);
        assert_eq!(scan(&[(1_194, 6), (40_000, 5)]), [1_194]);
    }

    #[test]
    fn first_scan_finds_a_udp_server_on_an_ephemeral_port() {
        let server = UdpSocket::bind("127.0.0.1:0").unwrap();
        let found = Scanner::default().scan();
        let address = server.local_addr().unwrap();
        assert!(
            found
                .iter()
                .any(|socket| socket.protocol == Protocol::Udp && socket.address == address)
        );
    }

    #[test]
    fn mapped_and_malformed_addresses_are_handled() {
        let word = |bytes: [u8; 4]| format!("{:08X}", u32::from_ne_bytes(bytes));
        let mapped = [[0; 4], [0; 4], [0, 0, 255, 255], [192, 0, 2, 1]].map(word).concat();
        assert_eq!(parse_address(&format!("{mapped}:0016")), "192.0.2.1:22".parse().ok());
        for text in ["", ":16", "0100007:16", "0100007F", "0100007F:10000", "é100007F:16"] {
            assert_eq!(parse_address(text), None, "{text}");
        }
    }
}
