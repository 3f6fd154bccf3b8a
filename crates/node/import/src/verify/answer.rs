//! The answer to a probe, reduced to the parts that are stable and hold no secret.

use std::fmt;

use engenho_content::Digest;
use serde::{Deserialize, Serialize};

const TEXT_CHARS_MAX: usize = 200;
/// Length from which a word with a digit counts as a token.
const TOKEN_CHARS_MIN: usize = 16;
/// Traefik makes this certificate anew at each start.
const TRAEFIK_DEFAULT: &str = "CN=TRAEFIK DEFAULT CERT";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Answer {
    /// Nothing came in time, or there is no route.
    Silent,
    Refused,
    /// The connection was accepted, but TLS or HTTP failed.
    Broken,
    Connected,
    /// The response code of a DNS server.
    Dns(u8),
    Http(Response),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Response {
    pub status: u16,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub redirect: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub challenge: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub certificate: String,
}

impl Answer {
    /// Ranks how well a server works, from 0 for no answer. Stopped workloads give the lower ranks.
    pub(crate) fn rank(&self) -> u8 {
        match self {
            Self::Silent => 0,
            Self::Refused | Self::Broken => 1,
            Self::Http(Response { status: 500.., .. }) | Self::Dns(2) => 2,
            Self::Http(Response { status: 404, .. }) => 3,
            Self::Connected | Self::Dns(_) | Self::Http(_) => 4,
        }
    }

    /// Returns the status of an HTTP response.
    pub(crate) fn status(&self) -> Option<u16> {
        match self {
            Self::Http(response) => Some(response.status),
            _ => None,
        }
    }

    /// Returns whether a server has responded.
    pub(crate) fn is_response(&self) -> bool {
        self.rank() > 1
    }

    /// Returns whether it shows a workload that runs.
    pub(crate) fn is_good(&self) -> bool {
        self.rank() == 4
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Silent => f.write_str("no answer"),
            Self::Refused => f.write_str("connection refused"),
            Self::Broken => f.write_str("no valid response"),
            Self::Connected => f.write_str("connects"),
            Self::Dns(0) => f.write_str("DNS NOERROR"),
            Self::Dns(2) => f.write_str("DNS SERVFAIL"),
            Self::Dns(5) => f.write_str("DNS REFUSED"),
            Self::Dns(code) => write!(f, "DNS response code {code}"),
            Self::Http(response) if response.redirect.is_empty() => write!(f, "HTTP {}", response.status),
            Self::Http(response) => write!(f, "HTTP {} to {}", response.status, response.redirect),
        }
    }
}

fn bounded(text: &str) -> String {
    text.chars()
        .filter(|char| !char.is_control())
        .take(TEXT_CHARS_MAX)
        .collect()
}

/// Replaces the words that look like tokens.
fn masked(text: &str) -> String {
    let is_separator = |char: char| !char.is_ascii_alphanumeric() && !"-_".contains(char);
    let mask = |part: &str| {
        let word = part.trim_end_matches(is_separator);
        let is_mixed = word.contains(|char: char| char.is_ascii_digit())
            || word.chars().filter(char::is_ascii_uppercase).count() > 3;
        match word.len() >= TOKEN_CHARS_MIN && is_mixed {
            true => format!("*{}", &part[word.len()..]),
            false => part.to_owned(),
        }
    };
    text.split_inclusive(is_separator).map(mask).collect()
}

/// Returns a `Location` without credentials, parameters, query, fragment and tokens.
pub(crate) fn redirect(location: &str) -> String {
    let location = location.trim().split(['?', '#']).next().unwrap_or_default();
    let (origin, path) = match location.split_once("//").filter(|(scheme, _)| !scheme.contains('/')) {
        Some((scheme, rest)) => {
            let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            let host = authority.rsplit('@').next().unwrap_or_default();
            let default_port = if scheme == "https:" { ":443" } else { ":80" };
            (
                format!("{scheme}//{}", host.strip_suffix(default_port).unwrap_or(host)),
                path,
            )
        }
        None => (String::new(), location),
    };
    bounded(&(origin + &masked(path.split(';').next().unwrap_or_default())))
}

/// Returns the scheme and realm of a `WWW-Authenticate` header, without its nonces.
pub(crate) fn challenge(header: &str) -> String {
    let scheme = header
        .split_whitespace()
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase();
    let start = header.to_ascii_lowercase().find("realm=").map(|at| at + "realm=".len());
    let realm = start.and_then(|at| match header[at..].strip_prefix('"') {
        Some(quoted) => quoted.split('"').next(),
        None => header[at..].split([',', ' ']).next(),
    });
    bounded(format!("{} {}", masked(&scheme), redirect(realm.unwrap_or_default())).trim_end())
}

/// Describes a server's certificate.
pub(crate) fn certificate(der: &[u8]) -> String {
    let digest = Digest::of(der);
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(der) else {
        return format!("SHA-256 {:.16}", digest.hex());
    };
    let (subject, issuer) = (parsed.subject().to_string(), parsed.issuer().to_string());
    if subject == TRAEFIK_DEFAULT {
        return subject;
    }
    let state = if parsed.validity().is_valid() {
        ""
    } else {
        ", expired or not yet valid"
    };
    bounded(&format!(
        "{subject:.60} from {issuer:.60}, SHA-256 {:.16}{state}",
        digest.hex()
    ))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn headers_keep_their_stable_parts() {
        assert_eq!(redirect("https://x.test:443/a/b.html?rd=1"), "https://x.test/a/b.html");
        assert_eq!(redirect("https://x.test:8443"), "https://x.test:8443");
        assert_eq!(
            redirect("/flow/default-authentication-flow/"),
            "/flow/default-authentication-flow/"
        );
        assert_eq!(challenge("Basic realm=\"My site\", charset=\"UTF-8\""), "basic My site");
        assert_eq!(challenge("Negotiate"), "negotiate");
    }

    proptest! {
        #[test]
        fn no_secret_is_kept(secret in "[0-9][a-zA-Z0-9]{15,40}") {
            let location = format!("https://u:{secret}@x.test/a/{secret}/b;id={secret}?state={secret}#{secret}");
            prop_assert_eq!(redirect(&location), "https://x.test/a/*/b");
            prop_assert_eq!(challenge(&format!("Digest nonce=\"{secret}\", Realm=r, opaque={secret}")), "digest r");
        }

        #[test]
        fn any_header_gives_a_short_printable_text(header in "(?s)(a realm=\"?|https://)?.{0,300}") {
            for text in [redirect(&header), challenge(&header), certificate(header.as_bytes())] {
                prop_assert!(text.chars().count() <= TEXT_CHARS_MAX && !text.contains(char::is_control));
            }
        }
    }
}
