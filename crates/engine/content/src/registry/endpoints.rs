//! Which servers are asked for an image, and how. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use serde::Deserialize;

use super::credentials::Credentials;

/// The key of settings for all registries that have none of their own.
pub(super) const ANY: &str = "*";

/// How one registry is reached. All of it may be left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct RegistryOptions {
    /// Servers that are asked before the registry itself, in this order: `https://mirror.example/folder`, or a host
    /// alone. Settings under a mirror's own name say how that is reached.
    pub mirrors: Vec<String>,
    /// Whether it speaks HTTP without TLS. Not said, registries on this machine itself are tried both ways.
    pub plain_http: Option<bool>,
    /// Certificates of authorities that it may have its own from, as PEM, besides those that the machine trusts.
    pub ca_file: Option<PathBuf>,
    /// Takes any certificate. Anybody on the way can then read the credentials.
    pub skip_verify: bool,
    /// Used when a pull brings none of its own.
    pub credentials: Option<Credentials>,
    /// Client certificate, PEM.
    pub cert_file: Option<PathBuf>,
    /// Key of the client certificate, PEM.
    pub key_file: Option<PathBuf>,
    /// Regular expressions and their replacements. The first that matches a repository gives its name on the mirrors.
    pub rewrite: BTreeMap<String, String>,
    /// The path of a mirror replaces `/v2` instead of following it, as in containerd.
    pub override_path: bool,
}

/// Settings of registries by host, with its port if it isn't the usual one, or `*`.
pub type Registries = BTreeMap<String, RegistryOptions>;

/// One server to ask.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// Host, with a folder if it has the images in one.
    pub(crate) name: String,
    /// `http` or `https`, or both where one after the other has to be tried.
    pub(crate) schemes: &'static [&'static str],
    /// Host and path, to which that of a repository is added.
    pub(crate) base: String,
    /// The registry that a mirror is asked in place of.
    pub(crate) mirrored: Option<String>,
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) skip_verify: bool,
    pub(crate) credentials: Option<Credentials>,
    /// Files of a client certificate and its key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    pub(super) rewrites: BTreeMap<String, String>,
}

impl Endpoint {
    /// Returns the name of a repository on this server.
    pub(crate) fn rewrite(&self, repository: &str) -> String {
        let rewritten = self.rewrites.iter().find_map(|(pattern, replacement)| {
            let pattern = regex_lite::Regex::new(pattern)
                .ok()
                .filter(|pattern| pattern.is_match(repository))?;
            Some(pattern.replace_all(repository, replacement).into_owned())
        });
        rewritten.unwrap_or_else(|| repository.to_owned())
    }
}

/// The servers that may have the images of a registry, in the order in which they are asked. Credentials of a pull are
/// for the registry alone, not for its mirrors.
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
        let mut endpoint = reach(rest, options, plain, Some(registry), credentials);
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
        .chain([reach(host, own, own.plain_http, None, credentials)])
        .collect()
}

fn reach(
    place: &str,
    options: &RegistryOptions,
    plain: Option<bool>,
    mirrored: Option<&str>,
    credentials: Option<&Credentials>,
) -> Endpoint {
    let (host, folder) = place.split_once('/').unwrap_or((place, ""));
    Endpoint {
        name: place.to_owned(),
        schemes: match plain {
            Some(true) => &["http"],
            // A server that speaks TLS says so at once; one that doesn't may wait for more.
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
    fn without_settings() {
        let none = Registries::new();
        assert_eq!(bases("docker.io", &none), ["https://registry-1.docker.io/v2/"]);
        assert_eq!(bases("ghcr.io", &none), ["https://ghcr.io/v2/"]);
        for local in ["localhost:5000", "127.0.0.1:5000", "[::1]:5000", "localhost"] {
            assert_eq!(bases(local, &none), [format!("http|https://{local}/v2/")]);
        }
    }

    #[test]
    fn mirrors_come_first() {
        let secret = |name: &str| Credentials::IdentityToken(name.to_owned());
        let registries: Registries = serde_json::from_value(serde_json::json!({
            "docker.io": { "mirrors": ["https://mirror.example/hub/", "plain:5000", "http://other"] },
            "plain:5000": { "plainHttp": true, "credentials": { "identityToken": "of the mirror" } },
            "*": { "mirrors": ["everything.example"], "skipVerify": true },
        }))
        .unwrap();
        let found = endpoints("docker.io", &registries, Some(&secret("of the pull")));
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
                ("http", "plain:5000/v2/", Some(secret("of the mirror"))),
                ("http", "other/v2/", None),
                ("https", "registry-1.docker.io/v2/", Some(secret("of the pull"))),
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
