//! The ACME settings in kube-system: the server, its external account binding, and the zones for DNS-01.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_controller_runtime::{Cache, Key};
use foundation::ordered::Order;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use serde::Serialize;

use super::error::AcmeError;
use crate::names::SYSTEM;

/// The ConfigMap with the server's settings.
pub(crate) const SETTINGS: &str = "engenho-acme";
/// The Secret with the external account binding.
const BINDING: &str = "engenho-acme-eab";
/// The start of the name of each zone's Secret.
pub(crate) const ZONE_PREFIX: &str = "engenho-acme-dns";
const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

fn trimmed(value: &[u8]) -> String {
    foundation::text::decode_lossy(value).trim().to_owned()
}

/// Returns whether a Secret holds settings.
pub(crate) fn is_setting(secret: &Key) -> bool {
    *secret.namespace == *SYSTEM && (*secret.name == *BINDING || secret.name.starts_with(ZONE_PREFIX))
}

/// The values of a Secret with settings.
#[derive(Serialize)]
pub(crate) struct Fields {
    secret: String,
    values: BTreeMap<String, String>,
}

impl Fields {
    pub(crate) fn new<'a>(secret: &str, values: impl Iterator<Item = (&'a str, &'a [u8])>) -> Self {
        let values = values.map(|(key, value)| (key.to_owned(), trimmed(value)));
        Self {
            secret: secret.to_owned(),
            values: values.filter(|(_, value)| !value.is_empty()).collect(),
        }
    }

    fn of(secret: &Secret) -> Self {
        let values = secret.data.iter().flatten();
        Self::new(
            &Key::of(secret).name,
            values.map(|(key, value)| (key.as_str(), value.0.as_slice())),
        )
    }

    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    /// Returns the items of a list that is separated by commas or white space.
    pub(crate) fn list(&self, key: &str) -> Vec<&str> {
        let items = self.get(key).unwrap_or_default().split(',');
        items.flat_map(str::split_whitespace).collect()
    }

    /// Returns the error for a bad value. It does not quote the value, because other namespaces see it in Events.
    pub(crate) fn invalid(&self, key: &'static str, expected: &'static str) -> AcmeError {
        AcmeError::Setting {
            secret: self.secret.clone(),
            key,
            expected,
        }
    }

    /// Decodes a key in either alphabet of base64, with or without padding.
    pub(crate) fn base64(&self, key: &'static str) -> Result<Vec<u8>, AcmeError> {
        let text: String = self.get(key).unwrap_or_default().split_whitespace().collect();
        let text = text.trim_end_matches('=').replace('-', "+").replace('_', "/");
        let bytes = data_encoding::BASE64_NOPAD.decode(text.as_bytes()).ok();
        bytes
            .filter(|bytes| !bytes.is_empty())
            .ok_or_else(|| self.invalid(key, "a key in base64"))
    }
}

/// The settings of an ACME server.
#[derive(Default, Serialize)]
pub(crate) struct Server {
    pub directory: String,
    pub email: Option<String>,
    /// CAs that are trusted besides the host's.
    pub ca_pem: String,
    pub binding: Option<Fields>,
    pub zones: Vec<Fields>,
}

impl Server {
    /// Returns `None` if ACME is not set up.
    pub(crate) fn read(cache: &Cache) -> Option<Arc<Self>> {
        let settings = cache.get::<ConfigMap>(&Key::new(SYSTEM, SETTINGS))?;
        let field = |name: &str| Some(trimmed(settings.data.as_ref()?.get(name)?.as_bytes()));
        let mut zones = Vec::new();
        for secret in cache.in_namespace::<Secret>(SYSTEM) {
            if Key::of(&*secret).name.starts_with(ZONE_PREFIX) {
                zones.push(Fields::of(&secret));
            }
        }
        zones.order_by(|one, other| one.secret.cmp(&other.secret));
        Some(Arc::new(Self {
            directory: field("directory").unwrap_or_else(|| LETS_ENCRYPT.to_owned()),
            email: field("email").filter(|email| !email.is_empty()),
            ca_pem: field("ca.crt").unwrap_or_default(),
            binding: cache
                .get::<Secret>(&Key::new(SYSTEM, BINDING))
                .as_deref()
                .map(Fields::of),
            zones,
        }))
    }

    /// Returns the zone through which a namespace may prove a name.
    ///
    /// DNS-01 succeeds for names that do not point at the cluster, and a wildcard covers the names of other namespaces,
    /// so each needs a grant. Only the Secrets with the longest matching domain count.
    pub(crate) fn zone_for(&self, host: &str, namespace: &str) -> Option<&Fields> {
        let dotted = format!(".{}", host.to_ascii_lowercase());
        let matched = |zone: &Fields| {
            let domains = zone.list(if zone.get("domains").is_some() {
                "domains"
            } else {
                "zone"
            });
            let suffixes = domains
                .into_iter()
                .map(|domain| format!(".{}", domain.trim_end_matches('.').to_ascii_lowercase()));
            suffixes
                .filter(|suffix| dotted.ends_with(suffix.as_str()))
                .map(|suffix| suffix.len())
                .max()
        };
        let longest = self.zones.iter().filter_map(matched).max()?;
        self.zones.iter().find(|zone| {
            let listed = zone.list("namespaces");
            let is_granted = namespace == SYSTEM
                || zone.list("wildcard-namespaces").contains(&namespace)
                || !host.starts_with('*') && (listed.contains(&namespace) || listed.contains(&"*"));
            is_granted && matched(zone) == Some(longest)
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn fields(values: &[(&str, &str)]) -> Fields {
        Fields::new("s", values.iter().map(|(key, value)| (*key, value.as_bytes())))
    }

    #[test]
    fn dns_01_needs_a_grant_for_the_closest_domain() {
        let server = Server {
            zones: vec![
                fields(&[
                    ("zone", "Example.org.\n"),
                    ("namespaces", "*"),
                    ("wildcard-namespaces", "edge, *"),
                ]),
                fields(&[
                    ("zone", "example.org"),
                    ("domains", "bank.example.org"),
                    ("namespaces", "bank"),
                ]),
            ],
            ..Server::default()
        };
        for (host, namespace, is_granted) in [
            ("example.org", "team", true),
            ("a.b.example.org", "team", true),
            ("notexample.org", "team", false),
            ("*.example.org", "team", false),
            ("*.example.org", "edge", true),
            ("*.org", "edge", false),
            ("www.bank.example.org", "team", false),
            ("www.bank.example.org", "bank", true),
            ("*.bank.example.org", "edge", false),
            ("*.bank.example.org", SYSTEM, true),
        ] {
            assert_eq!(
                server.zone_for(host, namespace).is_some(),
                is_granted,
                "{host} for {namespace}"
            );
        }
    }

    proptest::proptest! {
        #[test]
        fn key_is_read_in_both_alphabets(key in proptest::collection::vec(0..=255_u8, 1..80)) {
            for text in [data_encoding::BASE64_MIME.encode(&key), data_encoding::BASE64URL_NOPAD.encode(&key)] {
                assert_eq!(fields(&[("k", text.as_str())]).base64("k").unwrap(), key);
            }
        }
    }
}
