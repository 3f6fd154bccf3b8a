//! The compiled guards of a rule. `proxy/route/guards/` enforces them.

use std::collections::HashMap;
use std::sync::Arc;

use engenho_gateway_config::{self as config, ClientLimits, ForwardAuth, Pattern, Template};
use http::HeaderValue;
use parking_lot::Mutex;
use rustls::server::danger::ClientCertVerifier;

use super::ranges::Ranges;
use crate::tls;

pub(crate) struct Guards {
    pub certificate: Option<CertificateCheck>,
    /// With the exempt clients.
    pub limits: Option<(ClientLimits, Ranges)>,
    pub satisfy_any: bool,
    pub allow: Ranges,
    pub deny: Ranges,
    pub basic: Option<Realm>,
    pub forward: Option<ForwardAuth>,
}

pub(crate) struct Realm {
    pub challenge: HeaderValue,
    pub users: HashMap<Vec<u8>, User>,
}

pub(crate) struct User {
    pub hash: String,
    /// A digest of the password that matched last, so that a user pays for the hash only once.
    pub accepted: Mutex<Option<blake3::Hash>>,
}

pub(crate) struct CertificateCheck {
    pub id: u64,
    pub verifier: Arc<dyn ClientCertVerifier>,
    pub subject: Option<Pattern>,
    pub is_optional: bool,
    pub allows_any_ca: bool,
    pub error_page: Option<Template>,
    pub is_passed_on: bool,
    pub depth_max: usize,
}

impl Guards {
    /// Returns `None` if any part is invalid.
    pub(crate) fn compile(guards: &config::Guards) -> Option<Self> {
        Some(Self {
            certificate: match &guards.client_certificate {
                Some(check) => Some(CertificateCheck::compile(check)?),
                None => None,
            },
            limits: match &guards.limits {
                Some(limits) => Some((limits.clone(), Ranges::parse(&limits.exempt)?)),
                None => None,
            },
            satisfy_any: guards.satisfy_any,
            allow: Ranges::parse(&guards.allow)?,
            deny: Ranges::parse(&guards.deny)?,
            basic: match &guards.basic {
                Some(basic) => Some(Realm::compile(basic)?),
                None => None,
            },
            forward: guards.forward.clone(),
        })
    }

    /// Returns whether a client must prove who it is.
    pub(crate) fn authenticates(&self) -> bool {
        self.basic.is_some() || self.forward.is_some() || self.certificate.is_some()
    }
}

impl Realm {
    fn compile(basic: &config::BasicAuth) -> Option<Self> {
        let realm = basic.realm.replace('\\', "\\\\").replace('"', "\\\"");
        let user = |(name, hash): &(String, String)| {
            (
                name.as_bytes().to_vec(),
                User {
                    hash: hash.clone(),
                    accepted: Mutex::new(None),
                },
            )
        };
        Some(Self {
            challenge: HeaderValue::try_from(format!("Basic realm=\"{realm}\"")).ok()?,
            users: basic.users.iter().rev().map(user).collect(),
        })
    }
}

impl CertificateCheck {
    fn compile(check: &config::ClientCertificate) -> Option<Self> {
        Some(Self {
            id: tls::next_id(),
            verifier: tls::client_verifier(&check.ca_pem, &check.crl_pem)?,
            subject: check.subject_pattern.as_deref().map(Pattern::new).transpose().ok()?,
            is_optional: check.is_optional,
            allows_any_ca: check.allows_any_ca,
            error_page: check.error_page.clone(),
            is_passed_on: check.is_passed_on,
            depth_max: check.depth_max.unwrap_or(usize::MAX),
        })
    }
}
