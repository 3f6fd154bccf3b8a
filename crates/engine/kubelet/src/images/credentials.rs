//! Registry credentials: matches image pull secrets and the node's `config.json` against an image (upstream's keyring).
//!
//! Secrets have the type `kubernetes.io/dockerconfigjson` or `kubernetes.io/dockercfg`. Their keys name registries,
//! with `*` as a wildcard within a host name label, and an optional path prefix. The node's file has the first format.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use engenho_cri::v1::AuthConfig;
use foundation::input;
use foundation::ordered::Order;
use k8s_openapi::api::core::v1::Secret;
use serde_json::Value;

/// Maximum number of credentials tried for one image.
const TRIED_MAX: usize = 16;
/// Maximum size of the node's credentials file, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The default registry and its alias.
const DEFAULT_REGISTRY: [&str; 2] = ["docker.io", "index.docker.io"];

/// The credentials of one Secret or file, by registry key.
pub(super) type Entries = BTreeMap<String, Entry>;

/// The credentials for one registry.
#[derive(Clone, Default)]
pub(super) struct Entry {
    username: String,
    password: String,
    /// Base64 of `user:password`.
    auth: String,
    identitytoken: String,
    registrytoken: String,
}

/// Returns a field of an object, matching the name case-insensitively as Go's JSON decoder does.
fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let mut fields = object.as_object().into_iter().flatten();
    let found = fields.find(|(key, _)| key.eq_ignore_ascii_case(name));
    found.map_or(&Value::Null, |(_, value)| value)
}

/// Reads an object of credentials by registry. A `null` counts as an absent field.
pub(super) fn entries(auths: &Value) -> Entries {
    let entry = |(key, entry): (&String, &Value)| {
        let text = |name| field(entry, name).as_str().unwrap_or_default().to_owned();
        let entry = Entry {
            username: text("username"),
            password: text("password"),
            auth: text("auth"),
            identitytoken: text("identitytoken"),
            registrytoken: text("registrytoken"),
        };
        (key.clone(), entry)
    };
    auths.as_object().into_iter().flatten().map(entry).collect()
}

fn parse(json: &[u8]) -> serde_json::Result<Value> {
    serde_json::from_str(&foundation::text::decode_lossy(json))
}

/// Reads Docker's `config.json`.
fn parse_config(json: &[u8]) -> serde_json::Result<Entries> {
    Ok(entries(field(&parse(json)?, "auths")))
}

/// Returns whether an image matches a key, or a pattern of a credential provider.
pub(super) fn is_match(key: &str, registry: &str, repository: &str) -> bool {
    matches(&normal(key), registry, repository)
}

/// Returns the credentials for an image, most specific key first.
pub(super) fn lookup(all: Vec<Entries>, registry: &str, repository: &str) -> Vec<AuthConfig> {
    let mut found: Vec<(String, AuthConfig)> = Vec::new();
    for (key, entry) in all.into_iter().flatten() {
        let key = normal(&key);
        if matches(&key, registry, repository)
            && let Some(auth) = auth(entry, registry)
        {
            found.push((key, auth));
        }
    }
    // Longer and more specific keys sort later: `a.b/c` after `a.b`, and `x` after `*`.
    found.order_by(|one, other| other.0.cmp(&one.0));
    let mut found: Vec<AuthConfig> = found.into_iter().map(|(_, auth)| auth).collect();
    found.dedup();
    found.truncate(TRIED_MAX);
    found
}

/// Reads the node's credentials file. Returns no entries if the file is missing or unreadable.
pub(super) async fn of_file(path: &Path) -> Entries {
    let read = async {
        let path = path.to_owned();
        let bytes = tokio::task::spawn_blocking(move || input::read(path, FILE_BYTES_MAX)).await??;
        Ok::<Entries, io::Error>(parse_config(&bytes)?)
    };
    match read.await {
        Ok(entries) => entries,
        Err(error) => {
            if error.kind() != io::ErrorKind::NotFound {
                // Log only the location, because the content is secret.
                tracing::warn!(path = %path.display(), kind = %error.kind(), "failed to read the node's registry credentials");
            }
            Entries::new()
        }
    }
}

/// Parses an image pull secret. Returns no entries if the Secret is malformed.
pub(super) fn of_secret(secret: &Secret) -> Entries {
    let data = |key: &str| secret.data.as_ref()?.get(key).map(|bytes| bytes.0.as_slice());
    let read = match secret.type_.as_deref() {
        Some("kubernetes.io/dockerconfigjson") => data(".dockerconfigjson").map(parse_config),
        Some("kubernetes.io/dockercfg") => data(".dockercfg").map(|json| Ok(entries(&parse(json)?))),
        _ => None,
    };
    match read {
        Some(Ok(entries)) => entries,
        Some(Err(error)) => {
            let name = secret.metadata.name.as_deref().unwrap_or_default();
            // Log only the location, because the content is secret.
            tracing::warn!(
                name,
                line = error.line(),
                column = error.column(),
                "failed to parse image pull secret"
            );
            Entries::new()
        }
        None => Entries::new(),
    }
}

fn auth(entry: Entry, registry: &str) -> Option<AuthConfig> {
    let (mut username, mut password) = (entry.username, entry.password);
    if !entry.auth.is_empty() {
        // `base64` wraps long passwords, and some tools leave the padding out.
        let unwrapped: String = entry.auth.split_whitespace().collect();
        let decoded = STANDARD_NO_PAD.decode(unwrapped.trim_end_matches('=')).ok()?;
        let text = String::from_utf8(decoded).ok()?;
        let (user, secret) = text.trim_end_matches('\0').split_once(':')?;
        (username, password) = (user.to_owned(), secret.to_owned());
    }
    Some(AuthConfig {
        username,
        password,
        server_address: registry.to_owned(),
        identity_token: entry.identitytoken,
        registry_token: entry.registrytoken,
        ..AuthConfig::default()
    })
}

/// Strips the scheme, the API version and trailing slashes from a key.
fn normal(key: &str) -> String {
    let key = key
        .strip_prefix("https://")
        .or_else(|| key.strip_prefix("http://"))
        .unwrap_or(key);
    let (host, path) = key.split_once('/').unwrap_or((key, ""));
    let path = ["v1", "v2"]
        .iter()
        .find_map(|version| {
            path.strip_prefix(version)
                .filter(|rest| rest.is_empty() || rest.starts_with('/'))
        })
        .unwrap_or(path);
    let path = path.trim_matches('/');
    if path.is_empty() {
        host.to_owned()
    } else {
        format!("{host}/{path}")
    }
}

fn matches(key: &str, registry: &str, repository: &str) -> bool {
    let (host, path) = key.split_once('/').unwrap_or((key, ""));
    let is_default = |host: &str| DEFAULT_REGISTRY.contains(&host);
    let is_host = (is_default(host) && is_default(registry)) || is_host(host, registry);
    is_host && repository.starts_with(path)
}

/// Returns true if a host and port match a pattern whose labels may contain `*`.
fn is_host(pattern: &str, host: &str) -> bool {
    let split = |text: &str| match text.rsplit_once(':') {
        Some((name, port)) => (name.to_owned(), port.to_owned()),
        None => (text.to_owned(), String::new()),
    };
    let ((pattern, pattern_port), (host, port)) = (split(pattern), split(host));
    let (patterns, parts): (Vec<_>, Vec<_>) = (pattern.split('.').collect(), host.split('.').collect());
    pattern_port == port
        && patterns.len() == parts.len()
        && patterns
            .iter()
            .zip(&parts)
            .all(|(pattern, part)| is_like(pattern, part))
}

/// Returns true if `text` matches a pattern in which `*` matches any characters.
fn is_like(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };
    let Some(left) = text.strip_prefix(start) else {
        return false;
    };
    (0..=left.len())
        .filter(|at| left.is_char_boundary(*at))
        .any(|at| is_like(rest, &left[at..]))
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;

    use k8s_openapi::ByteString;
    use serde_json::json;

    use super::*;

    fn secret(kind: &str, key: &str, value: &serde_json::Value) -> Secret {
        Secret {
            type_: Some(kind.to_owned()),
            data: Some([(key.to_owned(), ByteString(value.to_string().into_bytes()))].into()),
            ..Secret::default()
        }
    }

    fn users(found: &[AuthConfig]) -> Vec<&str> {
        found.iter().map(|auth| auth.username.as_str()).collect()
    }

    #[test]
    fn most_specific_registry_key_comes_first() {
        let config = json!({"auths": {
            "https://index.docker.io/v1/": {"auth": STANDARD.encode(b"hub:secret")},
            "registry.example.com": {"username": "all", "password": "p"},
            "registry.example.com/team": {"username": "team", "password": "p"},
            "*.example.com": {"username": "any", "password": "p"},
            "registry.example.com:5000": {"username": "port", "password": "p"},
        }});
        let one = secret("kubernetes.io/dockerconfigjson", ".dockerconfigjson", &config);
        let old = json!({"quay.io": {"username": "old", "password": "p"}});
        let other = secret("kubernetes.io/dockercfg", ".dockercfg", &old);
        let broken = secret("kubernetes.io/dockercfg", ".dockercfg", &json!("no"));
        let secrets = [one, other, broken];
        let lookup = |registry: &str, repository: &str| {
            let all = secrets.iter().map(of_secret);
            super::lookup(all.collect(), registry, repository)
        };
        let table: [(&str, &str, &[&str]); 7] = [
            ("docker.io", "library/busybox", &["hub"]),
            ("registry.example.com", "team/app", &["team", "all", "any"]),
            ("registry.example.com", "app", &["all", "any"]),
            ("mirror.example.com", "app", &["any"]),
            ("registry.example.com:5000", "app", &["port"]),
            ("quay.io", "app", &["old"]),
            ("example.com", "app", &[]),
        ];
        for (registry, repository, expected) in table {
            assert_eq!(
                users(&lookup(registry, repository)),
                expected,
                "{registry}/{repository}"
            );
        }
        let hub = &lookup("docker.io", "library/busybox")[0];
        assert_eq!(hub.password, "secret");
    }

    #[tokio::test]
    async fn node_credentials_are_read_from_config_json() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.json");
        assert!(of_file(&path).await.is_empty());
        std::fs::write(
            &path,
            r#"{"auths": {"quay.io": {"username": "node", "password": "p"}}}"#,
        )
        .unwrap();
        assert_eq!(users(&lookup(vec![of_file(&path).await], "quay.io", "a")), ["node"]);
        std::fs::write(&path, "{").unwrap();
        assert!(of_file(&path).await.is_empty());
    }

    #[test]
    fn wildcard_matches_any_characters() {
        for (pattern, text, expected) in [
            ("a*c", "abbc", true),
            ("a*c", "abb", false),
            ("*", "", true),
            ("*b*", "abc", true),
            ("abc", "abcd", false),
        ] {
            assert_eq!(is_like(pattern, text), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn config_json_is_parsed_as_leniently_as_upstream() {
        for entry in [
            r#"{"auth": "dXNlcjpwYXNzMQ"}"#,
            r#"{"auth": "dXNlcjpw\nYXNzMQ==\n", "email": null}"#,
            r#"{"Username": "user", "Password": "pass1", "auth": null}"#,
        ] {
            let file = format!("{{\"Auths\": {{\"r.example\": {entry}, \"other\": null}}}}");
            let file = foundation::text::as_saved_on_windows(&file);
            let found = lookup(vec![parse_config(file.as_bytes()).unwrap()], "r.example", "app");
            assert_eq!((&*found[0].username, &*found[0].password), ("user", "pass1"), "{entry}");
        }
    }
}
