//! Stand-ins for small programs in the images of upstream's e2e suite. The program's file name selects one.

use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::{fs, thread};

use crate::{Arguments, dns, os};

/// Runs the stand-in that the program's file name selects. Returns `None` if there is none.
pub(crate) fn run(program: &str) -> Option<io::Result<()>> {
    match Path::new(program).file_name()?.to_str()? {
        "pause" => Some(pause()),
        "nnp" => Some(effective_uid()),
        "hostpathplugin" => Some(socket_proxy()),
        "coredns" => Some(hosts_plugin()),
        _ => None,
    }
}

/// Waits for SIGTERM.
fn pause() -> io::Result<()> {
    let (mut terminated, notify) = io::pipe()?;
    os::notify_on_term(notify);
    terminated.read_exact(&mut [0])
}

/// Prints the effective user id, which shows whether the setuid bit took effect.
fn effective_uid() -> io::Result<()> {
    let status = fs::read_to_string("/proc/self/status")?;
    let uid = status
        .lines()
        .find_map(|line| line.strip_prefix("Uid:")?.split_whitespace().nth(1))
        .ok_or_else(|| io::Error::other("/proc/self/status has no Uid line"))?;
    println!("Effective uid: {uid}");
    Ok(())
}

/// CoreDNS with only its hosts plugin: serves the `ADDRESS NAME` lines of the Corefile that follows `-conf`.
fn hosts_plugin() -> io::Result<()> {
    let corefile = std::env::args().skip_while(|argument| argument != "-conf").nth(1);
    let corefile = fs::read_to_string(corefile.ok_or_else(|| io::Error::other("-conf FILE is required"))?)?;
    let hosts = corefile.lines().filter_map(|line| {
        let (address, name) = line.trim().split_once(' ')?;
        Some(format!("{name}={}", address.parse::<IpAddr>().ok()?))
    });
    let arguments = Arguments::read(std::iter::once("0.0.0.0:53".to_owned()).chain(hosts));
    let served = arguments.and_then(|arguments| dns::answer(&arguments));
    served.map(drop).map_err(io::Error::other)
}

/// The proxy mode of the CSI hostpath driver, through which the suite serves kubelet plugins from outside the cluster:
/// pairs each connection to the Unix socket `--endpoint` with the next one to the TCP port of `--proxy-endpoint`.
fn socket_proxy() -> io::Result<()> {
    let flag = |name: &str| {
        std::env::args()
            .find_map(|argument| Some(argument.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
            .ok_or_else(|| io::Error::other(format!("{name}=VALUE is required")))
    };
    let (path, address) = (flag("--endpoint")?, flag("--proxy-endpoint")?);
    let port = address.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
    let port = port.ok_or_else(|| io::Error::other(format!("{address} has no port")))?;
    let tcp = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))?;
    // A socket that cannot be removed makes the bind fail.
    let _ = fs::remove_file(&path);
    let unix = UnixListener::bind(&path)?;
    loop {
        let (kubelet, driver) = (unix.accept()?.0, tcp.accept()?.0);
        driver.set_nodelay(true)?;
        thread::spawn(move || relay(&kubelet, &driver));
    }
}

/// Copies in both directions until either side closes.
fn relay(unix: &UnixStream, tcp: &TcpStream) {
    let close = |_: io::Result<u64>| {
        let _ = (unix.shutdown(Shutdown::Both), tcp.shutdown(Shutdown::Both));
    };
    thread::scope(|scope| {
        scope.spawn(|| close(io::copy(&mut &*unix, &mut &*tcp)));
        close(io::copy(&mut &*tcp, &mut &*unix));
    });
}
