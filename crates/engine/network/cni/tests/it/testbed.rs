//! Test hosts and pods as network namespaces. Dropping the [`Testbed`] deletes them.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use foundation::Wait;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// Timeout of every wait.
pub(crate) const DEADLINE: Duration = Duration::from_secs(20);

static NUMBER: AtomicU32 = AtomicU32::new(0);

/// A set of network namespaces whose names are unique to this process.
pub(crate) struct Testbed {
    prefix: String,
    namespaces: Vec<Netns>,
}

/// A network namespace.
#[derive(Debug, Clone)]
pub(crate) struct Netns {
    name: String,
}

/// Runs a command and returns its output.
pub(crate) fn command(line: &str) -> Result<String, String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let output = Command::new(words[0]).args(&words[1..]).output();
    let output = output.map_err(|error| format!("{line}: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(format!("{line}: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}

impl Testbed {
    /// Creates a testbed. Prints the reason and returns `None` if network namespaces are unavailable.
    pub(crate) fn new() -> Option<Self> {
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("engenho-{}-{number}", std::process::id());
        let tried = format!("{prefix}-try");
        let possible =
            command(&format!("ip netns add {tried}")).and_then(|_| command(&format!("ip netns del {tried}")));
        if let Err(error) = possible {
            println!("skipped: {error}");
            return None;
        }
        Some(Self {
            prefix,
            namespaces: Vec::new(),
        })
    }

    /// A network namespace.
    pub(crate) fn netns(&mut self, name: &str) -> Netns {
        let netns = Netns {
            name: format!("{}-{name}", self.prefix),
        };
        command(&format!("ip netns add {}", netns.name)).unwrap();
        self.namespaces.push(netns.clone());
        netns.ip("link set lo up");
        netns
    }

    /// Creates hosts on one Ethernet segment, with the addresses `192.168.9.N` and `fd99::N` from N = 1.
    pub(crate) fn machines<const N: usize>(&mut self, names: [&str; N]) -> [Netns; N] {
        let switch = self.netns("switch");
        switch.ip("link add switch type bridge");
        switch.ip("link set switch up");
        let mut number = 0;
        names.map(|name| {
            number += 1;
            let machine = self.netns(name);
            switch.ip(&format!(
                "link add port{number} type veth peer name eth0 netns {}",
                machine.name
            ));
            switch.ip(&format!("link set port{number} master switch up"));
            machine.ip(&format!("addr add 192.168.9.{number}/24 dev eth0"));
            machine.ip(&format!("addr add fd99::{number}/64 dev eth0 nodad"));
            machine.ip("link set eth0 up");
            machine
        })
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        for netns in &self.namespaces {
            if let Err(error) = command(&format!("ip netns del {}", netns.name)) {
                println!("left over: {error}");
            }
        }
    }
}

impl Netns {
    /// Returns the path of the namespace.
    pub(crate) fn path(&self) -> PathBuf {
        PathBuf::from("/run/netns").join(&self.name)
    }

    /// Runs `ip` in the namespace.
    pub(crate) fn ip(&self, arguments: &str) -> String {
        command(&format!("ip -n {} {arguments}", self.name)).unwrap()
    }

    /// Runs a program in the namespace.
    pub(crate) fn run(&self, line: &str) -> Result<String, String> {
        command(&format!("nsenter --net={} {line}", self.path().display()))
    }

    /// Runs `work` on a thread in the namespace. Threads that it spawns inherit the namespace.
    pub(crate) fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let file = std::fs::File::open(self.path()).unwrap();
        let on_thread = || {
            move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
            work()
        };
        thread::scope(|scope| scope.spawn(on_thread).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Runs `work` in an async runtime in the namespace.
    pub(crate) fn block_on<T: Send>(&self, work: impl AsyncFnOnce() -> T + Send) -> T {
        self.inside(|| {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            runtime.block_on(work())
        })
    }

    /// Serves a TCP and a UDP port until the process exits. Replies with the client's address, then echoes.
    pub(crate) fn serve(&self, address: &str, port: u16) {
        self.inside(|| {
            let at = SocketAddr::new(address.parse().unwrap(), port);
            let (tcp, udp) = (TcpListener::bind(at).unwrap(), UdpSocket::bind(at).unwrap());
            thread::spawn(move || {
                for stream in tcp.incoming().flatten() {
                    thread::spawn(move || greet(stream));
                }
            });
            thread::spawn(move || {
                let mut buffer = [0; 64];
                while let Ok((_, from)) = udp.recv_from(&mut buffer) {
                    let _ = udp.send_to(from.ip().to_canonical().to_string().as_bytes(), from);
                }
            });
        });
    }

    /// Connects to a [`Netns::serve`] server. Returns the source address that the server saw.
    pub(crate) fn ask_once(&self, address: IpAddr, port: u16) -> Result<IpAddr, String> {
        self.inside(|| {
            let seen = ask_tcp((address, port).into()).map_err(|error| format!("TCP: {error}"))?;
            let seen_udp = ask_udp((address, port).into()).map_err(|error| format!("UDP: {error}"))?;
            if seen != seen_udp {
                return Err(format!("seen as {seen} and {seen_udp}"));
            }
            seen.parse().map_err(|_| format!("answer {seen:?}"))
        })
    }

    /// Measures the time that a [`Netns::serve`] server takes to echo `bytes` bytes.
    pub(crate) fn echo(&self, address: IpAddr, port: u16, bytes: usize) -> Duration {
        self.inside(|| {
            let begin = Instant::now();
            let mut stream = TcpStream::connect_timeout(&(address, port).into(), DEADLINE).unwrap();
            stream.set_read_timeout(Some(DEADLINE)).unwrap();
            let mut sending = stream.try_clone().unwrap();
            let sender = thread::spawn(move || {
                sending.write_all(&vec![b'x'; bytes]).unwrap();
                sending.shutdown(std::net::Shutdown::Write).unwrap();
            });
            let mut answer = Vec::new();
            stream.read_to_end(&mut answer).unwrap();
            sender.join().unwrap();
            assert!(answer.len() > bytes, "{} bytes came back", answer.len());
            begin.elapsed()
        })
    }

    /// Retries [`Netns::ask_once`] until it succeeds.
    pub(crate) fn ask(&self, address: &str, port: u16) -> String {
        let address = address.parse().unwrap();
        let what = format!("{} connects to {address} port {port}", self.name);
        let seen = eventually(&what, || self.ask_once(address, port));
        seen.to_string()
    }
}

fn greet(mut stream: TcpStream) {
    let Ok(from) = stream.peer_addr() else { return };
    let from = from.ip().to_canonical();
    let _ = writeln!(stream, "{from}");
    let Ok(mut back) = stream.try_clone() else { return };
    let _ = std::io::copy(&mut stream, &mut back);
}

fn ask_tcp(address: SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(1))?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    stream.shutdown(std::net::Shutdown::Write)?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer.trim().to_owned())
}

fn ask_udp(address: SocketAddr) -> std::io::Result<String> {
    let any: SocketAddr = if address.is_ipv4() {
        ([0_u8; 4], 0).into()
    } else {
        ([0_u16; 8], 0).into()
    };
    let socket = UdpSocket::bind(any)?;
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;
    socket.connect(address)?;
    socket.send(b"?")?;
    let mut buffer = [0; 64];
    let length = socket.recv(&mut buffer)?;
    Ok(String::from_utf8_lossy(&buffer[..length]).into_owned())
}

/// Retries `attempt` until it succeeds. Panics after the deadline.
pub(crate) fn eventually<T, E: std::fmt::Display>(what: &str, attempt: impl FnMut() -> Result<T, E>) -> T {
    let wait = Wait::new(what, DEADLINE).every(Duration::from_millis(50));
    wait.block_until(attempt).unwrap()
}
