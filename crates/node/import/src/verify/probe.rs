//! Probes of sites and load balancers. They use no proxy and no credentials, follow no redirect, and read no body.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use engenho_http::Trust;
use futures_util::{StreamExt, stream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::ServerName;

use super::answer::{self, Answer, Response};
use super::baseline::{Check, Endpoint, Probe};

/// Maximum number of probes in one run.
const PROBES_MAX: usize = 2_000;
const CONCURRENT_PROBES: usize = 16;
/// Maximum number of addresses that are taken for a name in a status.
const ADDRESSES_MAX: usize = 4;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const HEAD_BYTES_MAX: u64 = 64 << 10;
const HEADERS_MAX: usize = 200;
/// A recursive query for the name servers of the root zone.
const DNS_QUERY: [u8; 17] = [0x65, 0x6e, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 1];

/// Returns false for addresses that no cluster serves, such as this machine's loopback and clouds' metadata services.
pub(crate) fn is_allowed(ip: IpAddr) -> bool {
    let is_special = match ip.to_canonical() {
        IpAddr::V4(ip) => {
            ip.is_link_local() || ip.is_broadcast() || ip.octets()[0] == 0 || ip.octets() == [100, 100, 100, 200]
        }
        IpAddr::V6(ip) => ip.is_unicast_link_local() || ip.is_unspecified() || ip.segments()[..2] == [0xfd00, 0xec2],
    };
    !(is_special || ip.to_canonical().is_loopback() || ip.to_canonical().is_multicast())
}

/// The HTTP probe of `import verify` and `import gateway`.
pub(crate) struct HttpProbe {
    tls: TlsConnector,
    time_max: Duration,
}

impl HttpProbe {
    /// `time_max` limits each request, including its connection.
    pub(crate) fn new(time_max: Duration) -> anyhow::Result<Self> {
        // The certificate is recorded, and nothing secret is sent.
        let mut config = engenho_http::tls_config(&Trust::Unverified, None)?;
        config.resumption = Resumption::disabled();
        let tls = TlsConnector::from(Arc::new(config));
        Ok(Self { tls, time_max })
    }

    /// Sends one GET to `address`, whatever DNS says about `host`.
    pub(crate) async fn get(&self, address: SocketAddr, is_tls: bool, host: &str, path: &str) -> Answer {
        let request = Box::pin(get(address, is_tls.then_some(&self.tls), host, path));
        within(self.time_max, request).await
    }
}

/// Replaces the answers of the checks. An address that is not probed within the limits gets `None`.
pub(crate) async fn run(
    checks: &mut [Check],
    time_max: Duration,
    is_allowed: fn(IpAddr) -> bool,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + time_max;
    let http = &HttpProbe::new(RESPONSE_TIMEOUT)?;
    let (mut resolved, mut jobs) = (BTreeMap::new(), Vec::new());
    for (index, check) in checks.iter_mut().enumerate() {
        check.answers.clear();
        for endpoint in check
            .endpoints
            .iter()
            .filter(|_| !matches!(check.probe, Probe::None(_)))
        {
            if !resolved.contains_key(endpoint) {
                resolved.insert(endpoint.clone(), resolve(endpoint, deadline).await);
            }
            let allowed = resolved[endpoint].iter().filter(|address| is_allowed(address.ip()));
            for address in allowed {
                if check.answers.insert(*address, None).is_none() {
                    jobs.push((index, *address, check.probe.clone()));
                }
            }
        }
    }
    jobs.truncate(PROBES_MAX);
    // One attempt for each port, so that an address that is down costs one timeout, however many sites it has.
    let ports = jobs.iter().filter(|(.., probe)| *probe != Probe::Dns);
    let ports = BTreeSet::from_iter(ports.map(|(_, address, _)| *address));
    let connect = |address: SocketAddr| async move {
        let connected = within(CONNECT_TIMEOUT, async {
            TcpStream::connect(address).await.map(|_| Answer::Connected)
        });
        (address, connected.await)
    };
    let mut states = BTreeMap::new();
    let mut connecting = stream::iter(ports).map(connect).buffer_unordered(4 * CONCURRENT_PROBES);
    while let Ok(Some((address, state))) = timeout_at(deadline, connecting.next()).await {
        states.insert(address, state);
    }
    let states = &states;
    let probe = |(index, address, probe): (usize, SocketAddr, Probe)| async move {
        let answer = match (probe, states.get(&address)) {
            (Probe::Dns, _) => Some(within(CONNECT_TIMEOUT, dns(address)).await),
            (Probe::Http { is_tls, host, path }, Some(Answer::Connected)) => {
                Some(http.get(address, is_tls, &host, &path).await)
            }
            (_, state) => state.cloned(),
        };
        (index, address, answer)
    };
    let mut probing = stream::iter(jobs).map(probe).buffer_unordered(CONCURRENT_PROBES);
    while let Ok(Some((index, address, answer))) = timeout_at(deadline, probing.next()).await {
        checks[index].answers.insert(address, answer);
    }
    Ok(())
}

async fn resolve(Endpoint(host, port): &Endpoint, deadline: Instant) -> Vec<SocketAddr> {
    let deadline = deadline.min(Instant::now() + CONNECT_TIMEOUT);
    match timeout_at(deadline, tokio::net::lookup_host((host.as_str(), *port))).await {
        Ok(Ok(addresses)) => addresses.take(ADDRESSES_MAX).collect(),
        _ => Vec::new(),
    }
}

async fn within(limit: Duration, probe: impl Future<Output = io::Result<Answer>>) -> Answer {
    match timeout(limit, probe)
        .await
        .map(|result| result.map_err(|error| error.kind()))
    {
        Ok(Ok(answer)) => answer,
        Ok(Err(ErrorKind::ConnectionRefused)) => Answer::Refused,
        Ok(Err(
            ErrorKind::InvalidData | ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe,
        )) => Answer::Broken,
        Ok(Err(_)) | Err(_) => Answer::Silent,
    }
}

async fn dns(address: SocketAddr) -> io::Result<Answer> {
    let any = match address {
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(address).await?;
    let mut header = [0; 12];
    let length = loop {
        socket.send(&DNS_QUERY).await?;
        if let Ok(received) = timeout(CONNECT_TIMEOUT / 3, socket.recv(&mut header)).await {
            break received?;
        }
    };
    let is_response = length == header.len() && header[..2] == DNS_QUERY[..2] && header[2] & 0x80 != 0;
    Ok(if is_response {
        Answer::Dns(header[3] & 0xf)
    } else {
        Answer::Broken
    })
}

async fn get(address: SocketAddr, tls: Option<&TlsConnector>, host: &str, path: &str) -> io::Result<Answer> {
    // The record, which names the request at the finish, can have been edited.
    if !host.bytes().chain(path.bytes()).all(|byte| byte.is_ascii_graphic()) {
        return Err(ErrorKind::InvalidInput.into());
    }
    let ip = match address {
        SocketAddr::V4(address) => address.ip().to_string(),
        SocketAddr::V6(address) => format!("[{}]", address.ip()),
    };
    let name = if host.is_empty() { ip.as_str() } else { host };
    let authority = match address.port() {
        80 | 443 => name.to_owned(),
        port => format!("{name}:{port}"),
    };
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {authority}\r\nUser-Agent: engenho-import\r\nAccept: text/html, */*\r\n\
         Connection: close\r\n\r\n"
    );
    let mut stream = TcpStream::connect(address).await?;
    let Some(tls) = tls else {
        return exchange(&mut stream, &request).await.map(Answer::Http);
    };
    let server = ServerName::try_from(host.to_owned()).unwrap_or_else(|_| address.ip().into());
    let mut stream = tls.connect(server, stream).await?;
    let leaf = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let certificate = leaf.map(|leaf| answer::certificate(leaf)).unwrap_or_default();
    let response = exchange(&mut stream, &request).await?;
    Ok(Answer::Http(Response {
        certificate,
        ..response
    }))
}

async fn exchange(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), request: &str) -> io::Result<Response> {
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let (mut stream, mut head) = (stream.take(HEAD_BYTES_MAX), Vec::with_capacity(4096));
    loop {
        if stream.read_buf(&mut head).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        if let Some(response) = parse(&head)? {
            return Ok(response);
        }
    }
}

/// Returns the final response, or `None` while its head is incomplete.
fn parse(mut head: &[u8]) -> io::Result<Option<Response>> {
    loop {
        let mut headers = vec![httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut parsed = httparse::Response::new(&mut headers);
        let httparse::Status::Complete(length) = parsed.parse(head).map_err(|_| ErrorKind::InvalidData)? else {
            return Ok(None);
        };
        let status = parsed.code.unwrap_or_default();
        if status < 200 {
            head = &head[length..];
            continue;
        }
        let value = |name: &str, reduce: fn(&str) -> String| {
            let named = parsed
                .headers
                .iter()
                .filter(|header| header.name.eq_ignore_ascii_case(name));
            Vec::from_iter(
                named
                    .take(3)
                    .map(|header| reduce(&String::from_utf8_lossy(header.value))),
            )
            .join(", ")
        };
        return Ok(Some(Response {
            status,
            redirect: value("location", answer::redirect),
            challenge: value("www-authenticate", answer::challenge),
            certificate: String::new(),
        }));
    }
}
