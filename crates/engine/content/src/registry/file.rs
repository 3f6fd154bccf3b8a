//! Parser of the `--registries` file, in engenho's format or that of k3s's `registries.yaml`. Pure.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Deserialize;
use serde_json::Value;

use super::credentials::Credentials;
use super::endpoints::{ANY, Registries, RegistryOptions, compile_rewrite};

/// Parses the registry configuration. A document with the key `mirrors` or `configs` is in k3s's format.
///
/// # Errors
/// Returns a message that names the first invalid setting.
pub fn read_registries(mut document: Value) -> Result<Registries, String> {
    drop_nulls(&mut document);
    let is_k3s = ["mirrors", "configs"].iter().any(|key| document.get(key).is_some());
    let registries = match document {
        Value::Null => Registries::new(),
        _ if is_k3s => from_k3s(serde_json::from_value(document).map_err(|error| error.to_string())?)?,
        _ => serde_json::from_value(document).map_err(|error| error.to_string())?,
    };
    for (host, options) in &registries {
        if options.cert_file.is_some() != options.key_file.is_some() {
            return Err(format!(
                "{host}: a client certificate needs both its certificate file and its key file"
            ));
        }
        for pattern in options.rewrite.keys() {
            compile_rewrite(pattern)
                .map_err(|error| format!("{host}: invalid rewrite pattern {pattern:?}: {error}"))?;
        }
    }
    Ok(registries)
}

/// Removes null values, which YAML produces for a key whose nested lines are all commented out.
fn drop_nulls(value: &mut Value) {
    if let Value::Object(fields) = value {
        fields.retain(|_, value| !value.is_null());
        fields.values_mut().for_each(drop_nulls);
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct K3s {
    mirrors: BTreeMap<String, Mirror>,
    configs: BTreeMap<String, Config>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Mirror {
    endpoint: Vec<String>,
    rewrite: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Config {
    auth: Auth,
    tls: Tls,
}

/// YAML reads an unquoted password of digits as a number, so the fields take any scalar.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Auth {
    username: Value,
    password: Value,
    auth: Value,
    #[serde(alias = "identitytoken")]
    identity_token: Value,
    token: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Tls {
    ca_file: PathBuf,
    cert_file: PathBuf,
    key_file: PathBuf,
    insecure_skip_verify: bool,
}

impl Config {
    fn options(&self) -> Result<RegistryOptions, String> {
        let Self { auth, tls } = self;
        let fields = [
            &auth.username,
            &auth.password,
            &auth.auth,
            &auth.identity_token,
            &auth.token,
        ];
        let [username, password, pair, identity_token, token] = fields.map(|value| match value {
            Value::Null => String::new(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        });
        let file = |path: &PathBuf| Some(path.clone()).filter(|path| !path.as_os_str().is_empty());
        Ok(RegistryOptions {
            credentials: Credentials::from_auth_config(&username, &password, &pair, &identity_token, &token)
                .map_err(|error| error.to_string())?,
            ca_file: file(&tls.ca_file),
            cert_file: file(&tls.cert_file),
            key_file: file(&tls.key_file),
            skip_verify: tls.insecure_skip_verify,
            override_path: true,
            ..RegistryOptions::default()
        })
    }
}

fn host_of(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    rest.split('/').next().unwrap_or(rest)
}

/// Converts k3s's format. k3s falls back to `*` separately for mirrors and for configs, so every host that is named
/// anywhere gets a full entry.
fn from_k3s(file: K3s) -> Result<Registries, String> {
    let configs: BTreeMap<&str, &Config> = file
        .configs
        .iter()
        .map(|(key, config)| (host_of(key), config))
        .collect();
    let endpoints = file.mirrors.values().flat_map(|mirror| &mirror.endpoint);
    let mut hosts: Vec<&str> = endpoints.chain(file.mirrors.keys()).map(|url| host_of(url)).collect();
    hosts.extend(configs.keys());
    let hub = ["registry-1.docker.io", "index.docker.io"]
        .iter()
        .find_map(|alias| configs.get(alias));
    hosts.extend(hub.map(|_| "docker.io"));

    let mut registries = Registries::new();
    for host in hosts {
        let config = configs
            .get(host)
            .or(hub.filter(|_| host == "docker.io"))
            .or(configs.get(ANY));
        let options = config.map_or(&Config::default(), |config| config).options();
        let mut options = options.map_err(|error| format!("{host}: {error}"))?;
        if let Some(mirror) = file.mirrors.get(host).or(file.mirrors.get(ANY)) {
            (options.mirrors, options.rewrite) = (mirror.endpoint.clone(), mirror.rewrite.clone());
        }
        registries.insert(host.to_owned(), options);
    }
    Ok(registries)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::registry::endpoints::endpoints;

    #[test]
    fn k3s_file_gives_the_same_endpoints_as_on_k3s() {
        let registries = read_registries(json!({
            "mirrors": {
                "docker.io": {"endpoint": ["https://harbor:8443/v2/hub"], "rewrite": {"^library/(.*)": "base/$1"}},
                "lan:5000": {"endpoint": ["http://lan:5000"]},
                "*": {"endpoint": ["https://any"]},
                "quay.io": null,
            },
            "configs": {
                "harbor:8443": {"auth": {"username": "u", "password": 1234}, "tls": {"ca_file": "/ca", "cert_file": ""}},
                "registry-1.docker.io": {"auth": {"auth": "aDpw"}},
                "ghcr.io": {"tls": {"insecure_skip_verify": true}},
            },
        }))
        .unwrap();
        let basic = |username: &str, password: &str| Credentials::Basic {
            username: username.to_owned(),
            password: password.to_owned(),
        };

        let [mirror, hub] = &endpoints("docker.io", &registries, None)[..] else {
            panic!()
        };
        assert_eq!(
            (&*mirror.base, &mirror.ca_file),
            ("harbor:8443/v2/hub/", &Some("/ca".into()))
        );
        assert_eq!(
            [mirror.rewrite("library/a"), hub.rewrite("library/a")],
            ["base/a", "library/a"]
        );
        assert_eq!(mirror.credentials, Some(basic("u", "1234")));
        assert_eq!(hub.credentials, Some(basic("h", "p")));

        let own = &endpoints("lan:5000", &registries, Some(&basic("pod", "p")))[0];
        assert_eq!((own.schemes, &*own.base), (&["http"][..], "lan:5000/v2/"));
        assert_eq!(own.credentials, Some(basic("pod", "p")));

        let [mirror, origin] = &endpoints("ghcr.io", &registries, Some(&basic("pod", "p")))[..] else {
            panic!()
        };
        assert_eq!(
            (&*mirror.base, &mirror.credentials, origin.skip_verify),
            ("any/v2/", &None, true)
        );
    }

    #[test]
    fn empty_file_is_accepted_and_errors_name_the_setting() {
        for empty in [json!(null), json!({"mirrors": null})] {
            assert_eq!(read_registries(empty), Ok(Registries::new()));
        }
        for (document, named) in [
            (json!({"mirrors": {"a": {"endpoints": []}}}), "endpoints"),
            (json!({"a": {"rewrite": {"(": ""}}}), "rewrite"),
            (json!({"configs": {"a": {"tls": {"cert_file": "/c"}}}}), "key file"),
        ] {
            assert!(read_registries(document).unwrap_err().contains(named), "{named}");
        }
    }
}
