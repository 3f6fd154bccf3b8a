//! S3 settings from flags, the `AWS_*` variables and AWS's shared files.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use rusty_s3::{Bucket, Credentials, UrlStyle};

use super::Server;

const DEFAULT_REGION: &str = "us-east-1";
const FILE_BYTES_MAX: u64 = 4 << 20;

#[derive(Debug)]
pub(super) struct Settings {
    /// `None` for AWS.
    pub endpoint: Option<String>,
    /// True if `AWS_ENDPOINT_URL` hides another `AWS_ENDPOINT_URL_S3`, which AWS's own tools would use.
    pub has_overridden_endpoint: bool,
    /// True if the bucket's name always goes before the host of `endpoint`.
    is_virtual: bool,
    pub region: String,
    /// The region to try if the server refuses `AWS_DEFAULT_REGION`, which may be meant for another program.
    pub fallback_region: Option<&'static str>,
    pub credentials: Credentials,
    /// Path of additional CA certificates.
    pub ca_bundle: Option<String>,
    pub attempts: Option<u32>,
}

impl Settings {
    /// Resolves the settings. A profile is read only if the environment has no keys, so it cannot redirect those.
    pub(crate) fn resolve(server: &Server, environment: &dyn Fn(&str) -> Option<String>) -> Result<Self> {
        // A file of variables that was saved on Windows leaves a carriage return in each.
        let variable = |name: &str| Some(environment(name)?.trim().to_owned()).filter(|value| !value.is_empty());
        let (credentials, profile) = match keys(&variable) {
            Some(credentials) => (credentials, BTreeMap::new()),
            None => {
                let name = variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
                let profile = read_profile(&name, &variable)?;
                let credentials = keys(&|key| profile.get(&key.to_ascii_lowercase()).cloned()).with_context(|| {
                    format!(
                        "no S3 credentials found: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add keys to the \
                         AWS profile {name:?}"
                    )
                })?;
                (credentials, profile)
            }
        };
        let setting = |name: &str, key: &str| variable(name).or_else(|| profile.get(key).cloned());
        let region = server.region.clone().or_else(|| variable("AWS_REGION"));
        // AWS's own tools prefer AWS_ENDPOINT_URL_S3. That would move the snapshots of a member that has both.
        let endpoint = server.endpoint.clone().or_else(|| variable("AWS_ENDPOINT_URL"));
        let configured =
            setting("AWS_ENDPOINT_URL_S3", "s3.endpoint_url").or_else(|| profile.get("endpoint_url").cloned());
        let is_ignored = setting("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "ignore_configured_endpoint_urls")
            .is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let both = variable("AWS_ENDPOINT_URL").zip(variable("AWS_ENDPOINT_URL_S3"));
        Ok(Self {
            has_overridden_endpoint: server.endpoint.is_none() && both.is_some_and(|(all, s3)| all != s3),
            endpoint: endpoint.or(configured.filter(|_| !is_ignored)),
            is_virtual: profile
                .get("s3.addressing_style")
                .is_some_and(|style| style == "virtual"),
            fallback_region: region.is_none().then_some(DEFAULT_REGION),
            region: region
                .or_else(|| setting("AWS_DEFAULT_REGION", "region").filter(|region| is_region(region)))
                .unwrap_or_else(|| DEFAULT_REGION.to_owned()),
            credentials,
            ca_bundle: setting("AWS_CA_BUNDLE", "ca_bundle"),
            attempts: setting("AWS_MAX_ATTEMPTS", "max_attempts").and_then(|count| count.parse().ok()),
        })
    }

    /// Returns the address of a bucket in `region`. With `is_virtual`, its name goes before a custom endpoint's host.
    pub(crate) fn bucket(&self, name: &str, region: &str, is_virtual: bool) -> Result<Bucket> {
        let suffix = match region.split_once('-') {
            Some(("cn", _)) => "com.cn",
            Some(("eusc", _)) => "eu",
            _ => "com",
        };
        let aws = format!("https://s3.{region}.amazonaws.{suffix}");
        let (endpoint, style) = match &self.endpoint {
            Some(endpoint) if is_virtual || self.is_virtual => (endpoint, UrlStyle::VirtualHost),
            Some(endpoint) => (endpoint, UrlStyle::Path),
            // AWS's wildcard certificate does not cover bucket names with dots, and a host name has no capitals.
            None if name.contains(|c: char| c == '.' || c.is_ascii_uppercase()) => (&aws, UrlStyle::Path),
            None => (&aws, UrlStyle::VirtualHost),
        };
        let parsed = endpoint.parse().ok();
        let bucket = parsed.and_then(|endpoint| Bucket::new(endpoint, style, name.to_owned(), region.to_owned()).ok());
        bucket.with_context(|| format!("{endpoint:?} is not an S3 endpoint: use the form https://HOST[:PORT]"))
    }
}

/// Returns whether a text can name a region, which becomes part of a host name.
pub(super) fn is_region(text: &str) -> bool {
    (1..64).contains(&text.len())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

fn keys(get: &dyn Fn(&str) -> Option<String>) -> Option<Credentials> {
    let (key, secret) = (get("AWS_ACCESS_KEY_ID")?, get("AWS_SECRET_ACCESS_KEY")?);
    Some(match get("AWS_SESSION_TOKEN") {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    })
}

fn read_text(path: &str) -> Result<String> {
    let bytes = foundation::input::read(path, FILE_BYTES_MAX).with_context(|| format!("failed to read {path}"))?;
    // The settings are ASCII, but a comment can be in a legacy encoding.
    Ok(foundation::text::decode_lossy(&bytes).into_owned())
}

fn read_profile(name: &str, variable: &dyn Fn(&str) -> Option<String>) -> Result<BTreeMap<String, String>> {
    let read = |setting: &str, file: &str| {
        let path = variable(setting).or_else(|| Some(format!("{}/.aws/{file}", variable("HOME")?)));
        let path = path.filter(|path| Path::new(path).is_file());
        path.map_or_else(|| Ok(String::new()), |path| read_text(&path))
    };
    let config = read("AWS_CONFIG_FILE", "config")?;
    let mut profile = section(&config, &[name]);
    profile.extend(section(&config, &["profile", name]));
    if let Some(services) = profile.remove("services") {
        profile.extend(section(&config, &["services", services.as_str()]));
    }
    profile.extend(section(&read("AWS_SHARED_CREDENTIALS_FILE", "credentials")?, &[name]));
    Ok(profile)
}

/// Returns the settings under the heading with these words. One that is indented below `s3 =` is called `s3.KEY`.
fn section(file: &str, heading: &[&str]) -> BTreeMap<String, String> {
    let (mut settings, mut is_inside, mut parent) = (BTreeMap::new(), false, None::<(usize, String)>);
    for line in file.lines() {
        let content = line.trim_start();
        let indent = line.len() - content.len();
        if let Some((words, _)) = content.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            (is_inside, parent) = (words.split_whitespace().eq(heading.iter().copied()), None);
        } else if is_inside
            && !content.starts_with(['#', ';'])
            && let Some((key, value)) = content.split_once('=')
        {
            let (key, value) = (key.trim().to_ascii_lowercase(), value.trim().to_owned());
            parent = parent.filter(|(outer, _)| indent > *outer);
            if let Some((_, outer)) = &parent {
                settings.insert(format!("{outer:.64}.{key}"), value);
            } else if value.is_empty() {
                parent = Some((indent, key));
            } else {
                settings.insert(key, value);
            }
        }
    }
    settings
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(crate) const KEYS: &str = "AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=key";

    pub(crate) fn resolve(variables: &str) -> Result<Settings> {
        let variables = BTreeMap::from_iter(variables.split(' ').filter_map(|pair| pair.split_once('=')));
        Settings::resolve(&Server::default(), &|name| {
            variables.get(name).copied().map(str::to_owned)
        })
    }

    fn address(variables: &str) -> String {
        let settings = resolve(variables).unwrap();
        settings
            .bucket("b", &settings.region, false)
            .unwrap()
            .base_url()
            .to_string()
    }

    #[test]
    fn variables_choose_the_endpoint_in_order() {
        for (variables, expected) in [
            ("AWS_PROFILE=missing", "https://b.s3.us-east-1.amazonaws.com/"),
            (
                "AWS_DEFAULT_REGION=cn-north-1",
                "https://b.s3.cn-north-1.amazonaws.com.cn/",
            ),
            ("AWS_REGION=eusc-de-east-1", "https://b.s3.eusc-de-east-1.amazonaws.eu/"),
            (
                "AWS_ENDPOINT_URL_S3=http://s3 AWS_IGNORE_CONFIGURED_ENDPOINT_URLS=true",
                "https://b.s3.us-east-1.amazonaws.com/",
            ),
            ("AWS_DEFAULT_REGION=a AWS_REGION=c", "https://b.s3.c.amazonaws.com/"),
            ("AWS_ENDPOINT_URL_S3=http://s3 AWS_ENDPOINT_URL=", "http://s3/b/"),
            (
                "AWS_ENDPOINT_URL_S3=http://s3 AWS_ENDPOINT_URL=http://all",
                "http://all/b/",
            ),
        ] {
            assert_eq!(address(&format!("{KEYS} {variables}")), expected);
        }
    }

    #[test]
    fn profile_applies_only_without_keys_in_the_environment() {
        let home = tempfile::tempdir().unwrap();
        let aws = home.path().join(".aws");
        std::fs::create_dir(&aws).unwrap();
        let config =
            "[profile p]\nservices = own\n[services own]\ns3 =\n  endpoint_url = http://s3\nsts =\n  endpoint_url = x";
        std::fs::write(aws.join("config"), config).unwrap();
        std::fs::write(
            aws.join("credentials"),
            "[p]\naws_access_key_id=a\naws_secret_access_key=b",
        )
        .unwrap();
        let home = format!("HOME={}", home.path().display());
        assert_eq!(address(&format!("{home} AWS_PROFILE=p")), "http://s3/b/");
        assert!(address(&format!("{home} AWS_PROFILE=p {KEYS}")).contains("amazonaws"));
        assert!(resolve(&home).unwrap_err().to_string().contains("\"default\""));
        let config = "[profile p]\ns3 =\n  addressing_style = virtual\nendpoint_url = http://s3";
        std::fs::write(aws.join("config"), config).unwrap();
        assert_eq!(address(&format!("{home} AWS_PROFILE=p")), "http://b.s3/");
    }

    #[test]
    fn credentials_saved_on_windows_are_read() {
        assert_eq!(resolve(&format!("{KEYS}\r")).unwrap().credentials.secret(), "key");
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |content: &[u8]| {
            std::fs::write(file.path(), content).unwrap();
            resolve(&format!("AWS_SHARED_CREDENTIALS_FILE={}", file.path().display()))
        };
        let legacy = read(b"# Jos\xe9\r\n[default]\r\naws_access_key_id=a\r\naws_secret_access_key=b\r\n");
        assert_eq!(legacy.unwrap().credentials.secret(), "b");
        let saved = foundation::text::as_saved_on_windows("[default]\naws_access_key_id=a\naws_secret_access_key=c\n");
        let utf16: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read(&utf16).unwrap().credentials.secret(), "c");
    }

    proptest! {
        #[test]
        fn profile_values_are_kept_as_written(noise in "[ -~\n]{0,60}", value in "[!-~]{1,40}") {
            let found = section(&format!("{noise}\n[p] # own\r\nKey = {value}\r\n[q]\nkey = other"), &["p"]);
            prop_assert_eq!(found.get("key"), Some(&value));
        }
    }
}
