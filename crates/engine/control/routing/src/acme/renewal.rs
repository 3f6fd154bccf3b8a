//! The time to renew a certificate, from its lifetime and the server's renewal information (ARI, RFC 9773).

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use instant_acme::CertificateIdentifier;
use rustls::pki_types::Der;
use serde_json::Value;
use x509_parser::extensions::{GeneralName, ParsedExtension};

use super::error::AcmeError;
use super::settings::Server;
use super::transport::{Http, RetryAfter};

/// The time between requests for one certificate, and the bounds of a server's own value.
const POLL: Duration = Duration::from_secs(6 * 3_600);
const POLL_MIN: Duration = Duration::from_secs(60);
const POLL_MAX: Duration = Duration::from_secs(86_400);

/// The first certificate of a chain.
pub(crate) struct Leaf {
    pub valid_unix_ms: Range<u64>,
    /// `None` without an authority key identifier.
    pub id: Option<CertificateIdentifier<'static>>,
}

fn unix_ms(seconds: i64) -> u64 {
    u64::try_from(seconds).unwrap_or(0).saturating_mul(1_000)
}

impl Leaf {
    /// Returns `None` if the certificate is unreadable or lacks one of `hosts`.
    pub(crate) fn parse(chain_pem: &[u8], hosts: &BTreeSet<String>) -> Option<Self> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(chain_pem).ok()?;
        let certificate = pem.parse_x509().ok()?;
        let names = &certificate.subject_alternative_name().ok()??.value.general_names;
        if !hosts.iter().all(|host| names.contains(&GeneralName::DNSName(host))) {
            return None;
        }
        let mut id = None;
        for extension in certificate.extensions() {
            if let ParsedExtension::AuthorityKeyIdentifier(authority) = extension.parsed_extension()
                && let Some(key) = &authority.key_identifier
            {
                id = Some(
                    CertificateIdentifier::new(Der::from_slice(key.0), Der::from_slice(certificate.raw_serial()))
                        .into_owned(),
                );
            }
        }
        let validity = &certificate.validity;
        Some(Self {
            valid_unix_ms: unix_ms(validity.not_before.timestamp())..unix_ms(validity.not_after.timestamp()),
            id,
        })
    }

    fn lifetime_ms(&self) -> u64 {
        self.valid_unix_ms.end.saturating_sub(self.valid_unix_ms.start)
    }

    /// Returns the time of renewal without advice: two thirds into the lifetime.
    pub(crate) fn due_unix_ms(&self) -> u64 {
        self.valid_unix_ms.end - self.lifetime_ms() / 3
    }

    /// Returns a time in the server's window that every leader agrees on, and that leaves a tenth of the lifetime for
    /// retries. A renewal ahead of the usual time waits for `early_from_unix_ms`.
    pub(crate) fn advised_unix_ms(&self, window: &Range<u64>, early_from_unix_ms: u64) -> u64 {
        let valid = &self.valid_unix_ms;
        // A window around the whole lifetime expresses no preference.
        if window.is_empty() || window.start <= valid.start && window.end >= valid.end {
            return self.due_unix_ms();
        }
        let hash = blake3::hash(self.id.as_ref().map(ToString::to_string).unwrap_or_default().as_bytes());
        let random = u64::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index]));
        let (earliest, latest) = (
            early_from_unix_ms.min(self.due_unix_ms()),
            valid.end - self.lifetime_ms() / 10,
        );
        (window.start + random % (window.end - window.start)).clamp(earliest, latest)
    }
}

/// The server's renewal information for one certificate.
pub(crate) struct Advice {
    pub id: CertificateIdentifier<'static>,
    /// `None` if the server gave none.
    pub window_unix_ms: Option<Range<u64>>,
    pub next_poll_unix_ms: u64,
}

impl Advice {
    /// Returns the time of the next request. One beyond the longest interval was set by a wrong clock, and has come.
    pub(crate) fn next_poll(&self, now_unix_ms: u64) -> u64 {
        match self.next_poll_unix_ms > now_unix_ms + POLL_MAX.as_secs() * 1_000 {
            true => 0,
            false => self.next_poll_unix_ms,
        }
    }

    /// Asks the server. After a failure, the `known` window stays.
    pub(crate) async fn poll(
        server: &Server,
        id: CertificateIdentifier<'static>,
        known: Option<Range<u64>>,
        now_unix_ms: u64,
    ) -> Self {
        let retry_after = RetryAfter::default();
        let fetched = fetch(server, id.to_string(), &retry_after).await;
        if let Err(error) = &fetched {
            tracing::info!(certificate = %id, error = error.with_causes(), "failed to get ACME renewal information");
        }
        let delay = retry_after.get().unwrap_or(POLL).clamp(POLL_MIN, POLL_MAX);
        Self {
            id,
            window_unix_ms: fetched.unwrap_or(known),
            next_poll_unix_ms: now_unix_ms + delay.as_secs() * 1_000,
        }
    }
}

async fn fetch(server: &Server, id: String, retry_after: &RetryAfter) -> Result<Option<Range<u64>>, AcmeError> {
    let http = Http::new(&server.ca_pem, retry_after)?;
    let directory = http.get_json(&server.directory).await?;
    let Some(base) = directory["renewalInfo"].as_str() else {
        return Ok(None);
    };
    let url = format!("{}/{id}", base.trim_end_matches('/'));
    Ok(suggested_window(&http.get_json(&url).await?))
}

fn suggested_window(information: &Value) -> Option<Range<u64>> {
    let time = |name: &str| {
        let time: jiff::Timestamp = information["suggestedWindow"][name].as_str()?.parse().ok()?;
        Some(unix_ms(time.as_second()))
    };
    Some(time("start")?..time("end")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAF: Leaf = Leaf {
        valid_unix_ms: 100..1_000,
        id: None,
    };

    #[test]
    fn renewal_follows_the_window() {
        assert_eq!(LEAF.due_unix_ms(), 700);
        assert!((200..300).contains(&LEAF.advised_unix_ms(&(200..300), 0)));
        assert!((800..850).contains(&LEAF.advised_unix_ms(&(800..850), 0)));
        assert_eq!(LEAF.advised_unix_ms(&(200..300), 500), 500);
        assert_eq!(LEAF.advised_unix_ms(&(200..300), 5_000), 700);
        assert_eq!(LEAF.advised_unix_ms(&(0..2_000), 0), 700);
    }

    proptest::proptest! {
        #[test]
        fn no_window_lets_a_certificate_expire(start in 0..2_000_u64, end in 0..2_000_u64, from in 0..2_000_u64) {
            proptest::prop_assert!(LEAF.advised_unix_ms(&(start..end), from) <= 910);
        }
    }
}
