//! The verification of the certificates of an Ingress's backends and authentication server.

use super::backends::{BackendId, Verification};
use super::budget::weight;
use super::grants::{UNVERIFIED_SERVERS, normalized};
use super::references::References;
use crate::names::SYSTEM;

/// The annotations `proxy-ssl-*`.
#[derive(Default)]
pub(crate) struct TlsOptions {
    /// `None` verifies only servers outside the cluster, because a Service's endpoints have no name to check.
    pub verifies: Option<bool>,
    pub hostname: Option<String>,
    pub ca_pem: Option<String>,
}

impl TlsOptions {
    /// Sets the verification of a backend that is reached over TLS.
    pub(crate) fn apply(&self, id: &mut BackendId, references: &References<'_>) {
        let context = references.context;
        let outside = id.external.as_ref().map(|(host, _)| normalized(host));
        let namespace = match references.is_privileged {
            true => SYSTEM,
            false => &*references.from.key.namespace,
        };
        match (self.verifies, &outside) {
            (Some(true), _) => {}
            (Some(false), _) | (None, None) => return,
            (None, Some(host)) if context.granted.lists.has(UNVERIFIED_SERVERS, namespace, host) => return,
            (None, Some(_)) if context.granted.are_recorded => {}
            (None, Some(_)) => {
                id.lacks_grant = Some(namespace.into());
                return;
            }
        }
        let hostname = self.hostname.clone().or(outside).unwrap_or_default();
        // With `proxy-ssl-verify: "on"`, only the Ingress's own CAs count.
        let is_default = self.verifies.is_none();
        let of_cluster = context.globals.trusted_ca.as_deref().filter(|_| is_default);
        let ca_pem = Vec::from_iter(self.ca_pem.as_deref().into_iter().chain(of_cluster)).join("\n");
        let verification = Verification::new(&hostname, &ca_pem, is_default);
        references.meter.work(weight(&verification.tls()));
        id.verification = Some(verification);
    }
}
