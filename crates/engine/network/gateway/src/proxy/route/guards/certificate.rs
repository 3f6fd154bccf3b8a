//! Client certificates for single hosts. The handshake proves that the client has the key, and the rule checks the chain.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use parking_lot::Mutex;
use percent_encoding::percent_encode;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use crate::proxy::reply::{Refusal, Reply};
use crate::proxy::route::variables::{RESERVED, Variables};
use crate::tables::guards::CertificateCheck;

/// A client's answer to the request for a certificate.
pub(crate) struct Presented {
    chain: Vec<CertificateDer<'static>>,
    subject: String,
    issuer: String,
    /// The id and the result of the last check.
    checked: Mutex<Option<(u64, bool)>>,
}

impl Presented {
    pub(crate) fn new(chain: &[CertificateDer<'static>]) -> Self {
        let leaf = chain
            .first()
            .and_then(|leaf| x509_parser::parse_x509_certificate(leaf).ok());
        let names = leaf.map(|(_, leaf)| (rfc2253(leaf.subject()), rfc2253(leaf.issuer())));
        let (subject, issuer) = names.unwrap_or_default();
        Self {
            chain: chain.to_vec(),
            subject,
            issuer,
            checked: Mutex::new(None),
        }
    }

    /// Returns `None` without a certificate.
    fn is_valid(&self, check: &CertificateCheck) -> Option<bool> {
        let ((leaf, others), mut checked) = (self.chain.split_first()?, self.checked.lock());
        // Clients send their chain in order, so a path within the limit has only the first of it.
        let others = &others[..others.len().min(check.depth_max)];
        let is_valid = match *checked {
            Some((id, is_valid)) if id == check.id => is_valid,
            _ => check.verifier.verify_client_cert(leaf, others, UnixTime::now()).is_ok(),
        };
        *checked = Some((check.id, is_valid));
        Some(is_valid)
    }
}

fn rfc2253(name: &X509Name<'_>) -> String {
    let mut parts: Vec<String> = name
        .iter()
        .map(|part| Vec::from_iter(part.iter().map(attribute)).join("+"))
        .collect();
    parts.reverse();
    parts.join(",")
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let mut text = match oid2abbrev(attribute.attr_type(), oid_registry()) {
        Ok("Email") => "emailAddress=".to_owned(),
        Ok(name) => format!("{name}="),
        Err(_) => format!("{}=", attribute.attr_type().to_id_string()),
    };
    for &byte in attribute.as_slice() {
        match byte {
            _ if b",+\"\\<>;".contains(&byte) => text.extend(['\\', char::from(byte)]),
            b' '..=b'~' => text.push(char::from(byte)),
            _ => text.push_str(&format!("\\{byte:02X}")),
        }
    }
    text
}

fn escaped_pem(der: &[u8]) -> String {
    let lines: Vec<String> = der.chunks(48).map(|line| STANDARD.encode(line)).collect();
    let pem = format!(
        "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
        lines.join("\n")
    );
    percent_encode(pem.as_bytes(), RESERVED).to_string()
}

/// Returns `Ok(None)` if the request may pass. It then has the `ssl-client-*` headers.
pub(crate) fn check(
    check: &CertificateCheck,
    variables: &mut Variables<'_>,
    head: &mut Parts,
) -> Result<Option<Reply>, Refusal> {
    let (client, absent) = (variables.subject.client, Presented::new(&[]));
    if client.tls_listener.is_some() && client.presented.is_none() {
        return Err(Refusal::misdirected());
    }
    let presented = client.presented.as_deref().unwrap_or(&absent);
    let verdict = match (presented.is_valid(check), &check.error_page) {
        (Some(true), _) => "SUCCESS",
        (Some(false), _) if check.allows_any_ca => "FAILED:unable to verify the first certificate",
        (None, _) if check.is_optional => "NONE",
        (_, Some(page)) => return variables.redirect(302, page, head).map(Some),
        (_, None) => {
            return Err(Refusal::new(
                StatusCode::BAD_REQUEST,
                "a valid client certificate is required",
            ));
        }
    };
    if check
        .subject
        .as_ref()
        .is_some_and(|pattern| !pattern.is_match(presented.subject.as_bytes()))
    {
        return Err(Refusal::new(
            StatusCode::FORBIDDEN,
            "this client certificate is not allowed",
        ));
    }
    let leaf = presented.chain.first().filter(|_| check.is_passed_on);
    let pem = leaf.map(|leaf| escaped_pem(leaf)).unwrap_or_default();
    for (name, value) in [
        ("ssl-client-verify", verdict),
        ("ssl-client-subject-dn", presented.subject.as_str()),
        ("ssl-client-issuer-dn", presented.issuer.as_str()),
        ("ssl-client-cert", pem.as_str()),
    ] {
        // A trusted proxy may have sent it.
        head.headers.remove(name);
        if let Ok(value) = HeaderValue::from_str(value)
            && !value.is_empty()
        {
            head.headers.insert(name, value);
        }
    }
    Ok(None)
}
