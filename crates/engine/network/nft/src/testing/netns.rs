//! Network namespaces for tests. Each is a thread that runs submitted closures.

use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;
use std::{io, thread};

use foundation::Wait;
use nix::sched::{CloneFlags, unshare};

type Job = Box<dyn FnOnce() + Send>;

/// A network namespace. It lives while this value exists or anything runs in it.
pub struct Netns {
    jobs: Sender<Job>,
    thread: i32,
}

impl Netns {
    /// Creates a namespace with `lo` up, or returns why that is impossible.
    pub fn new() -> Result<Self, String> {
        let (jobs, queue) = channel::<Job>();
        let (made, answer) = channel();
        thread::spawn(move || {
            let done = unshare(CloneFlags::CLONE_NEWNET).map(|()| nix::unistd::gettid().as_raw());
            let failed = done.is_err();
            let _ = made.send(done);
            if !failed {
                queue.into_iter().for_each(|job| job());
            }
        });
        let thread = answer
            .recv()
            .unwrap()
            .map_err(|error| format!("no network namespace: {error}"))?;
        let netns = Self { jobs, thread };
        let up = netns.run(|| Command::new("ip").args(["link", "set", "lo", "up"]).status());
        match up {
            Ok(status) if status.success() => Ok(netns),
            other => Err(format!("no `ip` command: {other:?}")),
        }
    }

    /// Runs `job` in the namespace and waits for it. Threads and processes that it starts inherit the namespace.
    pub fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, answer) = channel();
        let job = move || {
            let _ = done.send(job());
        };
        self.jobs.send(Box::new(job)).unwrap();
        answer.recv().expect("a job in a network namespace panicked")
    }

    /// Runs one `ip` command per line.
    pub fn ip(&self, lines: &str) {
        for line in lines.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            let out = self.run(move || Command::new("ip").args(words).output().unwrap());
            assert!(
                out.status.success(),
                "ip {line}: {}",
                String::from_utf8_lossy(&out.stderr)
            );
        }
    }

    /// Sets sysctls of the namespace, such as `net/ipv4/ip_forward=1`.
    pub fn sysctl(&self, settings: &[&str]) {
        for setting in settings {
            let (path, value) = setting.split_once('=').unwrap();
            let (path, value) = (format!("/proc/sys/{path}"), value.to_owned());
            self.run(move || std::fs::write(path, value)).unwrap();
        }
    }

    /// Connects two namespaces by a veth pair with these names and addresses.
    pub fn join(&self, name: &str, addresses: &[&str], other: &Self, other_name: &str, other_addresses: &[&str]) {
        // Both ends are created in one namespace, so they need distinct names at first.
        self.ip(&format!(
            "link add {name} type veth peer name to-{name} netns {}",
            other.thread
        ));
        other.ip(&format!("link set to-{name} name {other_name}"));
        for (netns, name, addresses) in [(self, name, addresses), (other, other_name, other_addresses)] {
            for address in addresses {
                let quick = if address.contains(':') { "nodad" } else { "" };
                netns.ip(&format!("addr add {address} dev {name} {quick}"));
            }
            netns.ip(&format!("link set {name} up"));
        }
    }

    /// Starts a TCP and a UDP server that reply with `name` and the client's address.
    pub fn serve(&self, address: &str, name: &str) {
        let (address, name) = (address.parse::<SocketAddr>().unwrap(), name.to_owned());
        self.run(move || {
            let tcp = TcpListener::bind(address).unwrap();
            let udp = UdpSocket::bind(address).unwrap();
            let (tcp_name, udp_name) = (name.clone(), name);
            thread::spawn(move || {
                for stream in tcp.incoming().flatten() {
                    let name = tcp_name.clone();
                    thread::spawn(move || echo(stream, &name));
                }
            });
            thread::spawn(move || {
                let mut buffer = [0; 64];
                while let Ok((_, from)) = udp.recv_from(&mut buffer) {
                    let _ = udp.send_to(format!("{udp_name} {}", from.ip()).as_bytes(), from);
                }
            });
        });
    }

    /// Queries a [`serve`](Self::serve) server over TCP. Returns its name and the source address that it saw.
    pub fn ask(&self, address: &str) -> io::Result<String> {
        let address = address.parse::<SocketAddr>().unwrap();
        self.run(move || talk(&mut TcpStream::connect_timeout(&address, Duration::from_millis(700))?))
    }

    /// Queries a server over UDP, from a new port.
    pub fn ask_udp(&self, address: &str) -> io::Result<String> {
        let address = address.parse::<SocketAddr>().unwrap();
        self.run(move || {
            let any: SocketAddr = if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }.parse().unwrap();
            talk_udp(&UdpSocket::bind(any)?, address)
        })
    }
}

fn echo(mut stream: TcpStream, name: &str) {
    use io::{Read, Write};
    let Ok(from) = stream.peer_addr() else { return };
    let mut buffer = [0; 64];
    while stream.read(&mut buffer).is_ok_and(|read| read > 0) {
        if stream.write_all(format!("{name} {}", from.ip()).as_bytes()).is_err() {
            return;
        }
    }
}

/// Sends a request on a connection and returns the reply.
pub fn talk(stream: &mut TcpStream) -> io::Result<String> {
    use io::{Read, Write};
    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
    stream.write_all(b"?")?;
    let mut buffer = [0; 64];
    let read = stream.read(&mut buffer)?;
    Ok(String::from_utf8_lossy(&buffer[..read]).into_owned())
}

/// Sends a datagram and returns the reply.
pub fn talk_udp(socket: &UdpSocket, to: SocketAddr) -> io::Result<String> {
    socket.set_read_timeout(Some(Duration::from_millis(500)))?;
    socket.connect(to)?;
    socket.send(b"?")?;
    let mut buffer = [0; 64];
    let read = socket.recv(&mut buffer)?;
    Ok(String::from_utf8_lossy(&buffer[..read]).into_owned())
}

/// Polls `look` until it returns `wanted`, for at most 10 s.
pub fn eventually<T: PartialEq + std::fmt::Debug>(wanted: &T, mut look: impl FnMut() -> T) {
    let attempt = || match look() {
        found if found == *wanted => Ok(()),
        found => Err(format!("found {found:?}")),
    };
    let wait = Wait::new(format!("{wanted:?}"), Duration::from_secs(10));
    wait.block_until(attempt).unwrap();
}
