//! Registry configuration, and the ordered list of mirror and registry endpoints for a pull. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use regex::bytes::{Regex, RegexBuilder};
use serde::Deserialize;

use super::credentials::Credentials;

/// Key of the fallback configuration for registries without their own entry.
pub(super) const ANY: &str = "*";

/// Configuration of one registry. Every field is optional.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct RegistryOptions {
    /// Mirrors to try before the registry, in order: a URL such as `https://mirror.example/path`, or a host. The entry
    /// for the mirror's own host configures the connection to it.
    pub mirrors: Vec<String>,
    /// Use HTTP without TLS. If unset, a loopback registry is tried with both HTTP and HTTPS.
    pub plain_http: Option<bool>,
    /// PEM file with CA certificates to trust in addition to the system's.
    pub ca_file: Option<PathBuf>,
    /// Skip TLS certificate verification. An attacker on the path can then read the credentials.
    pub skip_verify: bool,
    /// Default credentials, for pulls that have none.
    pub credentials: Option<Credentials>,
    /// Client certificate, PEM.
    pub cert_file: Option<PathBuf>,
    /// Key of the client certificate, PEM.
    pub key_file: Option<PathBuf>,
    /// Regular expressions and their replacements. The first one that matches a repository gives its name on the
    /// mirrors.
    pub rewrite: BTreeMap<String, String>,
    /// The path of a mirror replaces `/v2` instead of following it, as in containerd.
    pub override_path: bool,
}

/// Registry configuration by host (with the port, unless it is the default), or by `*` for all other hosts.
pub type Registries = BTreeMap<String, RegistryOptions>;

/// A registry or mirror to pull from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// The host, with the path prefix if there is one.
    pub(crate) name: String,
    /// `http` or `https`, or both if they are to be tried in order.
    pub(crate) schemes: &'static [&'static str],
    /// Host and path, to which the repository is appended.
    pub(crate) base: String,
    /// For a mirror, the upstream registry.
    pub(crate) mirrored: Option<String>,
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) skip_verify: bool,
    pub(crate) credentials: Option<Credentials>,
    /// Paths of the client certificate and its key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    pub(super) rewrites: BTreeMap<String, String>,
}

impl Endpoint {
    /// Returns the name of a repository on this endpoint, after applying the rewrite rules.
    pub(crate) fn rewrite(&self, repository: &str) -> String {
        let rewritten = self.rewrites.iter().find_map(|(pattern, replacement)| {
            let pattern = compile_rewrite(pattern)
                .ok()
                .filter(|pattern| pattern.is_match(repository.as_bytes()))?;
            let replaced = pattern.replace_all(repository.as_bytes(), replacement.as_bytes());
            Some(String::from_utf8_lossy(&replaced).into_owned())
        });
        rewritten.unwrap_or_else(|| repository.to_owned())
    }
}

/// Compiles a rewrite pattern with ASCII classes, as in Go. Repository names are ASCII, and with Unicode classes a
/// pattern such as `\w{1,255}` would exceed the size limit of a compiled regex.
pub(super) fn compile_rewrite(pattern: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(pattern).unicode(false).build()
}

/// Returns the endpoints for a registry, in the order in which they are tried. The pull's credentials are sent only to
/// the registry, never to its mirrors.
pub(crate) fn endpoints(registry: &str, registries: &Registries, credentials: Option<&Credentials>) -> Vec<Endpoint> {
    let nothing = RegistryOptions::default();
    let own = registries
        .get(registry)
        .or_else(|| registries.get(ANY))
        .unwrap_or(&nothing);
    let mirrors = own.mirrors.iter().map(|mirror| {
        let (scheme, rest) = match mirror.split_once("://") {
            Some((scheme, rest)) => (Some(scheme), rest),
            None => (None, mirror.as_str()),
        };
        let rest = rest.trim_end_matches('/');
        let host = rest.split('/').next().unwrap_or_default();
        let options = registries.get(host).unwrap_or(&nothing);
        let plain = match scheme {
            Some(scheme) => Some(scheme == "http"),
            None => options.plain_http,
        };
        // A registry that names itself as its mirror is how k3s configures plain HTTP.
        let credentials = credentials
            .filter(|_| host == registry)
            .or(options.credentials.as_ref());
        let mut endpoint = build_endpoint(rest, options, plain, Some(registry), credentials);
        if own.override_path && rest != host {
            endpoint.base = format!("{rest}/");
        }
        endpoint.rewrites.clone_from(&own.rewrite);
        endpoint
    });
    let host = match registry {
        "docker.io" => "registry-1.docker.io",
        registry => registry,
    };
    let credentials = credentials.or(own.credentials.as_ref());
    mirrors
        .chain([build_endpoint(host, own, own.plain_http, None, credentials)])
        .collect()
}

fn build_endpoint(
    location: &str,
    options: &RegistryOptions,
    plain: Option<bool>,
    mirrored: Option<&str>,
    credentials: Option<&Credentials>,
) -> Endpoint {
    let (host, folder) = location.split_once('/').unwrap_or((location, ""));
    Endpoint {
        name: location.to_owned(),
        schemes: match plain {
            Some(true) => &["http"],
            // Try HTTP first: a TLS server rejects it at once, while a plain HTTP server may hang on a TLS handshake.
            None if is_loopback(host) => &["http", "https"],
            _ => &["https"],
        },
        base: match folder {
            "" => format!("{host}/v2/"),
            folder => format!("{host}/v2/{folder}/"),
        },
        mirrored: mirrored.map(str::to_owned),
        ca_file: options.ca_file.clone(),
        skip_verify: options.skip_verify,
        credentials: credentials.cloned(),
        identity: options.cert_file.clone().zip(options.key_file.clone()),
        rewrites: BTreeMap::new(),
    }
}

fn is_loopback(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    name == "localhost" || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bases(registry: &str, registries: &Registries) -> Vec<String> {
        let endpoints = endpoints(registry, registries, None).into_iter();
        endpoints
            .map(|endpoint| format!("{}://{}", endpoint.schemes.join("|"), endpoint.base))
            .collect()
    }

    #[test]
    fn rewrite_pattern_with_a_long_repetition_compiles() {
        assert!(
            compile_rewrite(r"^library/(\w{1,255})$")
                .unwrap()
                .is_match(b"library/busybox")
        );
    }

    #[test]
    fn default_endpoint_is_https_except_on_loopback() {
        let none = Registries::new();
        assert_eq!(bases("docker.io", &none), ["https://registry-1.docker.io/v2/"]);
        assert_eq!(bases("ghcr.io", &none), ["https://ghcr.io/v2/"]);
        for local in ["localhost:5000", "127.0.0.1:5000", "[::1]:5000", "localhost"] {
            assert_eq!(bases(local, &none), [format!("http|https://{local}/v2/")]);
        }
    }

    #[test]
    fn mirrors_precede_the_registry_and_use_their_own_credentials() {
        let secret = |name: &str| Credentials::IdentityToken(name.to_owned());
        let registries: Registries = serde_json::from_value(serde_json::json!({
            "docker.io": { "mirrors": ["https://mirror.example/hub/", "plain:5000", "http://other"] },
            "plain:5000": { "plainHttp": true, "credentials": { "identityToken": "mirror-token" } },
            "*": { "mirrors": ["everything.example"], "skipVerify": true },
        }))
        .unwrap();
        let found = endpoints("docker.io", &registries, Some(&secret("pull-token")));
        let told: Vec<_> = found
            .iter()
            .map(|endpoint| {
                (
                    endpoint.schemes[0],
                    endpoint.base.as_str(),
                    endpoint.credentials.clone(),
                )
            })
            .collect();
        assert_eq!(
            told,
            [
                ("https", "mirror.example/v2/hub/", None),
                ("http", "plain:5000/v2/", Some(secret("mirror-token"))),
                ("http", "other/v2/", None),
                ("https", "registry-1.docker.io/v2/", Some(secret("pull-token"))),
            ]
        );
        assert!(found[2].mirrored.is_some() && found[3].mirrored.is_none() && !found[3].skip_verify);
        assert_eq!(
            bases("quay.io", &registries),
            ["https://everything.example/v2/", "https://quay.io/v2/"]
        );
        assert!(endpoints("quay.io", &registries, None)[1].skip_verify);
    }
}
