//! DNS stub resolver and a tiny DNS server. A static binary cannot rely on the C library's resolver, so this reads the
//! servers and the search list from `/etc/resolv.conf`.

mod message;

use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::process::ExitCode;
use std::time::Duration;

use message::{Kind, Record, Response};

use crate::Arguments;

/// Timeout for one server.
const DEADLINE: Duration = Duration::from_secs(2);
const ATTEMPTS: u16 = 3;

/// The parsed `/etc/resolv.conf`.
struct ResolvConf {
    servers: Vec<IpAddr>,
    search: Vec<String>,
    /// The `ndots` option: a name with at least this many dots is tried as it is before the search list.
    dots: usize,
}

impl ResolvConf {
    fn read(text: &str) -> Self {
        let mut found = Self {
            servers: Vec::new(),
            search: Vec::new(),
            dots: 1,
        };
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => found
                    .servers
                    .extend(words.filter_map(|word| word.parse::<IpAddr>().ok())),
                Some("search") => found.search = words.map(str::to_owned).collect(),
                Some("options") => {
                    let mut dots = words.filter_map(|word| word.strip_prefix("ndots:")?.parse().ok());
                    found.dots = dots.next_back().unwrap_or(found.dots);
                }
                _ => {}
            }
        }
        found
    }

    /// Returns the fully qualified candidates for a name, in lookup order.
    fn candidates(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.to_owned()];
        }
        let searched = self
            .search
            .iter()
            .map(|domain| format!("{name}.{}.", domain.trim_end_matches('.')));
        let mut all: Vec<String> = searched.collect();
        let at = if name.matches('.').count() >= self.dots {
            0
        } else {
            all.len()
        };
        all.insert(at, format!("{name}."));
        all
    }
}

/// Resolves a name, and returns the records of the first candidate that has any.
fn find(name: &str, kind: Kind, server: Option<&str>) -> Result<Vec<Record>, String> {
    let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let mut settings = ResolvConf::read(&text);
    if let Some(server) = server {
        settings.servers = vec![server.parse().map_err(|_| format!("{server:?} is not an IP address"))?];
    }
    let mut reason = "no name server is configured".to_owned();
    let mut is_there = false;
    for name in settings.candidates(name) {
        for server in &settings.servers {
            match ask((*server, 53).into(), &name, kind) {
                Ok(Response { records, .. }) if !records.is_empty() => return Ok(records),
                Ok(answer) => {
                    is_there |= answer.code == 0;
                    reason = match answer.code {
                        // NXDOMAIN for later candidates must not hide that an earlier one exists.
                        0 | 3 if is_there => "no record of that kind".to_owned(),
                        2 => "SERVFAIL".to_owned(),
                        3 => "NXDOMAIN".to_owned(),
                        code => format!("code {code}"),
                    };
                    // Try the next server only after SERVFAIL.
                    if answer.code != 2 {
                        break;
                    }
                }
                Err(error) => reason = format!("{server}: {error}"),
            }
        }
    }
    Err(reason)
}

/// Resolves a host to its IPv4 addresses, or else its IPv6 addresses.
pub(crate) fn addresses(name: &str) -> Result<Vec<IpAddr>, String> {
    let found = find(name, Kind::A, None).or_else(|reason| find(name, Kind::Aaaa, None).map_err(|_| reason));
    let of = |record| match record {
        Record::Address(ip) => Some(ip),
        _ => None,
    };
    found.map(|records| records.into_iter().filter_map(of).collect())
}

fn ask(server: SocketAddr, name: &str, kind: Kind) -> io::Result<Response> {
    let socket = UdpSocket::bind(if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(DEADLINE / u32::from(ATTEMPTS)))?;
    let mut buffer = [0; 4096];
    for id in 1..=ATTEMPTS {
        let question = message::question(id, name, kind).map_err(io::Error::other)?;
        socket.send(&question)?;
        let Ok(read) = socket.recv(&mut buffer) else { continue };
        match message::answer(&buffer[..read], id, kind) {
            Some(answer) if answer.is_truncated => return ask_tcp(server, &question, id, kind),
            Some(answer) => return Ok(answer),
            None => {}
        }
    }
    Err(io::Error::other("no answer in time"))
}

fn ask_tcp(server: SocketAddr, question: &[u8], id: u16, kind: Kind) -> io::Result<Response> {
    let mut stream = TcpStream::connect_timeout(&server, DEADLINE)?;
    stream.set_read_timeout(Some(DEADLINE))?;
    let length = u16::try_from(question.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), question].concat())?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut answer = vec![0; usize::from(u16::from_be_bytes(length))];
    stream.read_exact(&mut answer)?;
    message::answer(&answer, id, kind).ok_or_else(|| io::Error::other("malformed DNS response"))
}

/// Prints a line for each name: the name, `ok` or `failed`, and the sorted records or the reason.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode, String> {
    let kind = Kind::read(arguments.flag("type").unwrap_or("A"))?;
    arguments.word(0, "the name")?;
    for name in &arguments.words {
        match find(name, kind, arguments.flag("at")) {
            Ok(records) => {
                let mut texts: Vec<String> = records.iter().map(Record::to_string).collect();
                texts.sort();
                println!("{name} ok {}", texts.join(" "));
            }
            Err(reason) => println!("{name} failed {reason}"),
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Serves the given names until the process is killed.
pub(crate) fn answer(arguments: &Arguments) -> Result<ExitCode, String> {
    let address = arguments.word(0, "the address")?;
    let names = arguments.words[1..].iter().map(|pair| {
        let (name, ip) = pair.split_once('=').ok_or_else(|| format!("{pair:?}: want NAME=IP"))?;
        let ip = ip.parse().map_err(|_| format!("{ip:?} is not an IP address"))?;
        Ok((format!("{}.", name.trim_end_matches('.')), ip))
    });
    let names = names.collect::<Result<Vec<_>, String>>()?;
    let failed = |error: io::Error| format!("{address}: {error}");
    let socket = UdpSocket::bind(address).map_err(failed)?;
    let mut buffer = [0; 1024];
    loop {
        let (read, client) = socket.recv_from(&mut buffer).map_err(failed)?;
        if let Some(reply) = message::reply(&buffer[..read], &names) {
            // The client retries if the reply is lost.
            let _ = socket.send_to(&reply, client);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_list_and_ndots_order_the_candidates() {
        let text = "search a.svc.cluster.local svc.cluster.local\nnameserver 10.96.0.10\noptions ndots:5 edns0\n";
        let settings = ResolvConf::read(text);
        assert_eq!(settings.servers, [IpAddr::from([10, 96, 0, 10])]);
        assert_eq!(
            settings.candidates("web"),
            ["web.a.svc.cluster.local.", "web.svc.cluster.local.", "web."]
        );
        assert_eq!(settings.candidates("web."), ["web."]);
        assert_eq!(ResolvConf::read("search x").candidates("a.b"), ["a.b.", "a.b.x."]);
    }
}
