//! The servers and options of a `forward` over TLS (RFC 7858).

use std::net::SocketAddr;

use engenho_http::{Identity, Trust, pem};
use tokio_rustls::rustls::pki_types::ServerName;

use super::forward::address;
use super::syntax::Directive;
use super::words::unsupported;

const SCHEME: &str = "tls://";
const PORT: u16 = 853;
/// The public CAs in CoreDNS's image. The host's stand in for them.
const SYSTEM_CAS: &str = "/etc/ssl/certs/ca-certificates.crt";

/// Returns the content that a file has in CoreDNS's pod.
pub(super) type Files<'a> = &'a mut dyn FnMut(&str) -> Result<String, String>;

#[derive(Debug, Clone)]
pub(crate) struct Tls {
    /// Each server, with the name or address that its certificate must have.
    pub servers: Vec<(SocketAddr, ServerName<'static>)>,
    pub trust: Trust,
    pub identity: Option<Identity>,
}

impl Tls {
    /// Parses the servers `to` and the directive's TLS options. Returns `None` if neither asks for TLS.
    pub(super) fn parse(to: &[&str], directive: &Directive, files: Files<'_>) -> Result<Option<Self>, String> {
        let (mut name, mut paths) = (None, None);
        for option in directive.options() {
            match option.words().as_slice() {
                ["tls_servername", given] => name = Some(*given),
                ["tls", given @ ..] if given.len() <= 3 => paths = Some(given.to_vec()),
                other @ ["tls" | "tls_servername", ..] => return Err(unsupported(other)),
                _ => {}
            }
        }
        if to.is_empty() || name.is_none() && paths.is_none() && !to.iter().any(|word| word.starts_with(SCHEME)) {
            return Ok(None);
        }
        let servers: Result<Vec<_>, _> = to.iter().map(|word| server(word, name)).collect();
        let paths = paths.unwrap_or_default();
        let (identity, ca) = match paths.as_slice() {
            [chain, key, ca @ ..] => {
                let identity = Identity::from_pem(files(chain)?.as_bytes(), files(key)?.as_bytes());
                let invalid = |_| format!("{chain} and {key} are not a certificate and its key");
                (Some(identity.map_err(invalid)?), ca.first())
            }
            ca => (None, ca.first()),
        };
        let trust = match ca.filter(|path| **path != SYSTEM_CAS) {
            Some(path) => match pem::certificates(files(path)?.as_bytes()) {
                none if none.is_empty() => return Err(format!("{path} has no PEM certificate")),
                certificates => Trust::Only(certificates),
            },
            None => Trust::Host,
        };
        Ok(Some(Self {
            servers: servers?,
            trust,
            identity,
        }))
    }
}

/// Parses `tls://IP[%NAME][:PORT]`. An IPv6 address with a port has brackets, which include the name.
fn server(word: &str, default_name: Option<&str>) -> Result<(SocketAddr, ServerName<'static>), String> {
    let plain = || format!("{word} would get these names in plain text: begin each server with {SCHEME}");
    let text = word.strip_prefix(SCHEME).ok_or_else(plain)?;
    let (server, name) = match text.split_once('%') {
        Some((ip, rest)) => {
            let (name, port) = rest.split_at(rest.find([':', ']']).unwrap_or(rest.len()));
            (address(&format!("{ip}{port}"), PORT)?, Some(name))
        }
        None => (address(text, PORT)?, default_name),
    };
    let name = match name {
        Some(name) => ServerName::try_from(name.to_owned()).map_err(|_| format!("{name:?} is not a server name"))?,
        None => ServerName::from(server.ip()),
    };
    Ok((server, name))
}
