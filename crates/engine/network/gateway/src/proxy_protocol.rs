//! The PROXY protocol, versions 1 and 2, with which a load balancer names the client of a connection.

use std::io;
use std::net::{IpAddr, SocketAddr};

use tokio::io::{AsyncRead, AsyncReadExt};

const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
const LINE_BYTES_MAX: usize = 107;

/// The client's address and the port that it connected to; `None` for the proxy's own connections.
type Announced = Option<(SocketAddr, u16)>;

/// Reads the header, and nothing after it.
pub(crate) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Announced> {
    let mut bytes = vec![0_u8; SIGNATURE.len()];
    stream.read_exact(&mut bytes).await?;
    let parsed = if bytes == SIGNATURE {
        let [command, family, high, low] = stream.read_u32().await?.to_be_bytes();
        bytes.resize(usize::from(u16::from_be_bytes([high, low])), 0);
        stream.read_exact(&mut bytes).await?;
        match (command, family) {
            (0x21, 0x11) => binary::<4>(&bytes).map(Some),
            (0x21, 0x21) => binary::<16>(&bytes).map(Some),
            (0x20 | 0x21, _) => Some(None),
            _ => None,
        }
    } else {
        while bytes.starts_with(b"PROXY ") && !bytes.ends_with(b"\n") && bytes.len() < LINE_BYTES_MAX {
            bytes.push(stream.read_u8().await?);
        }
        text(&bytes)
    };
    parsed.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the PROXY header is missing or invalid"))
}

fn binary<const N: usize>(bytes: &[u8]) -> Option<(SocketAddr, u16)>
where
    IpAddr: From<[u8; N]>,
{
    let port = |at: usize| Some(u16::from_be_bytes(*bytes.get(at..)?.first_chunk::<2>()?));
    let source = IpAddr::from(*bytes.first_chunk::<N>()?).to_canonical();
    Some((SocketAddr::new(source, port(2 * N)?), port(2 * N + 2)?))
}

fn text(line: &[u8]) -> Option<Announced> {
    let fields = Vec::from_iter(std::str::from_utf8(line).ok()?.strip_suffix("\r\n")?.split(' '));
    match fields[..] {
        ["PROXY", "UNKNOWN", ..] => Some(None),
        ["PROXY", "TCP4" | "TCP6", source, _, from, to] => {
            let source = source.parse::<IpAddr>().ok()?.to_canonical();
            Some(Some((SocketAddr::new(source, from.parse().ok()?), to.parse().ok()?)))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(mut bytes: &[u8]) -> Option<(Announced, Vec<u8>)> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let announced = runtime.block_on(read(&mut bytes)).ok()?;
        Some((announced, bytes.to_vec()))
    }

    #[test]
    fn health_checks_name_no_client_and_requests_are_no_header() {
        assert_eq!(parse(b"PROXY UNKNOWN\r\n"), Some((None, Vec::new())));
        assert_eq!(parse(b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0"), Some((None, Vec::new())));
        assert_eq!(parse(b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\0"), None);
        assert_eq!(parse(b"GET / HTTP/1.1\r\n\r\n"), None);
    }

    proptest! {
        #[test]
        fn both_versions_name_the_client_and_leave_the_rest(ip in any::<IpAddr>(), port in any::<u16>(), cut in 0..28_usize) {
            let (version, family, octets) = match ip {
                IpAddr::V4(ip) => (4, 0x11, ip.octets().to_vec()),
                IpAddr::V6(ip) => (6, 0x21, ip.octets().to_vec()),
            };
            let mut second = SIGNATURE.to_vec();
            second.extend([0x21_u8, family, 0, 2 * octets.len() as u8 + 7]);
            second.extend(octets.repeat(2));
            second.extend(port.to_be_bytes());
            second.extend([0_u8, 80, 4, 0, 0]);
            for mut header in [format!("PROXY TCP{version} {ip} {ip} {port} 80\r\n").into_bytes(), second] {
                header.push(b'G');
                let client = SocketAddr::new(ip.to_canonical(), port);
                prop_assert_eq!(parse(&header), Some((Some((client, 80)), vec![b'G'])));
                prop_assert_eq!(parse(&header[..cut]), None);
            }
        }
    }
}
