//! Which user and password of a pod's pull secrets belong to an image.
//!
//! Secrets are of type `kubernetes.io/dockerconfigjson` or `kubernetes.io/dockercfg`. Their keys name registries, with
//! `*` for a part of a host name, and perhaps the beginning of a path. The node may have a file of the first form.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use data_encoding::BASE64_NOPAD;
use engenho_cri::v1::AuthConfig;
use k8s_openapi::api::core::v1::Secret;
use serde_json::Value;
use tokio::io::AsyncReadExt;

/// Most credentials that are tried for one image.
const TRIED_MAX: usize = 16;
/// Longest file of the node that is read, bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The registry of images without one, and its other names.
const DEFAULT_REGISTRY: [&str; 2] = ["docker.io", "index.docker.io"];

/// What one secret or file says, by the names of registries.
pub(super) type Entries = BTreeMap<String, Entry>;

/// How somebody shows who he is.
#[derive(Clone, Default)]
pub(super) struct Entry {
    username: String,
    password: String,
    /// Both in one, as base64 of `user:password`.
    auth: String,
    identitytoken: String,
    registrytoken: String,
}

/// Returns a field of an object as Go's decoder finds it: in any case.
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
    serde_json::from_slice(json.strip_prefix(b"\xef\xbb\xbf").unwrap_or(json))
}

/// Reads Docker's `config.json`.
fn parse_config(json: &[u8]) -> serde_json::Result<Entries> {
    Ok(entries(field(&parse(json)?, "auths")))
}

/// Returns whether an image matches a key, or a pattern of a credential provider.
pub(super) fn is_match(key: &str, registry: &str, repository: &str) -> bool {
    matches(&normal(key), registry, repository)
}

/// The credentials for an image, those of the most precise key first.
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
    // Longer names come later in the order of the alphabet, more precise ones too: `a.b/c` after `a.b`, `x` after `*`.
    found.sort_by(|one, other| other.0.cmp(&one.0));
    let mut found: Vec<AuthConfig> = found.into_iter().map(|(_, auth)| auth).collect();
    found.dedup();
    found.truncate(TRIED_MAX);
    found
}

/// What the node's own file says; nothing if there is none.
pub(super) async fn of_file(path: &Path) -> Entries {
    let read = async {
        let mut bytes = Vec::new();
        let file = tokio::fs::File::open(path).await?;
        file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).await?;
        Ok::<Entries, io::Error>(parse_config(&bytes)?)
    };
    match read.await {
        Ok(entries) => entries,
        Err(error) => {
            if error.kind() != io::ErrorKind::NotFound {
                // Where, not what: the text is secret.
                tracing::warn!(path = %path.display(), kind = %error.kind(), "the node's credentials cannot be read");
            }
            Entries::new()
        }
    }
}

/// What a secret says; nothing if it cannot be read.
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
            // Where, not what: the text is secret.
            tracing::warn!(
                name,
                line = error.line(),
                column = error.column(),
                "a pull secret cannot be read"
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
        let decoded = BASE64_NOPAD.decode(unwrapped.trim_end_matches('=').as_bytes()).ok()?;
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

/// A key without scheme, version of the protocol, and slash at its end.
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

/// Whether a host with its port is meant by a pattern whose parts may hold stars.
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

/// Whether a text is the pattern, where stars stand for anything.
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
    use data_encoding::BASE64;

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
    fn the_most_precise_key_comes_first() {
        let config = json!({"auths": {
            "https://index.docker.io/v1/": {"auth": BASE64.encode(b"hub:secret")},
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
    async fn the_node_has_a_file_of_its_own() {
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
    fn stars_stand_for_anything_in_a_part() {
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
    fn files_are_read_as_leniently_as_the_kubelet_reads_them() {
        for entry in [
            r#"{"auth": "dXNlcjpwYXNzMQ"}"#,
            r#"{"auth": "dXNlcjpw\nYXNzMQ==\n", "email": null}"#,
            r#"{"Username": "user", "Password": "pass1", "auth": null}"#,
        ] {
            let file = format!("\u{feff}{{\"Auths\": {{\"r.example\": {entry}, \"other\": null}}}}");
            let found = lookup(vec![parse_config(file.as_bytes()).unwrap()], "r.example", "app");
            assert_eq!((&*found[0].username, &*found[0].password), ("user", "pass1"), "{entry}");
        }
    }
}
