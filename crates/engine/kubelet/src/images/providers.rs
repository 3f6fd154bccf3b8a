//! Image credential provider plugins, such as those for ECR, GCR and ACR.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::sync::Mutex;

use super::credentials::{self, Entries};

/// Timeout of one run of a plugin, as upstream.
const TIMEOUT: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
const CACHED_MAX: usize = 1024;
const API_GROUP: &str = "credentialprovider.kubelet.k8s.io/";

/// One entry of a `CredentialProviderConfig`.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CredentialProvider {
    name: String,
    match_images: Vec<String>,
    default_cache_duration: kube::core::Duration,
    api_version: String,
    args: Option<Vec<String>>,
    env: Option<Vec<Variable>>,
    /// Service account tokens for plugins, which are not supported.
    token_attributes: Option<Value>,
    #[serde(skip)]
    program: PathBuf,
}

#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Variable {
    name: String,
    value: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    api_version: String,
    cache_key_type: KeyType,
    cache_duration: Option<kube::core::Duration>,
    #[serde(default)]
    auth: Value,
}

#[derive(Clone, Copy, Deserialize)]
enum KeyType {
    Image,
    Registry,
    Global,
}

/// A failed run of a plugin.
#[derive(Debug, thiserror::Error)]
enum RunError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("{status}: {output}")]
    Exit { status: ExitStatus, output: String },
    #[error("its output is not a CredentialProviderResponse of {0}")]
    Response(String),
    #[error("timed out")]
    Timeout,
}

impl CredentialProvider {
    /// Reads a `CredentialProviderConfig` whose programs are in `bin_dir`.
    ///
    /// # Errors
    /// Names the provider that is invalid or not installed.
    pub fn read_all(mut config: Value, bin_dir: &Path) -> Result<Vec<Self>, String> {
        if config["kind"] != "CredentialProviderConfig" {
            return Err("kind: must be CredentialProviderConfig".to_owned());
        }
        let providers = serde_json::from_value(config["providers"].take());
        let mut providers: Vec<Self> = providers.map_err(|error| format!("providers: {error}"))?;
        for provider in &mut providers {
            provider.program = bin_dir.join(&provider.name);
            provider
                .check()
                .map_err(|reason| format!("provider {:?}: {reason}", provider.name))?;
        }
        Ok(providers)
    }

    fn check(&self) -> Result<(), String> {
        let attributes = self.token_attributes.as_ref();
        if self.name.contains('/') || !self.program.is_file() {
            Err(format!(
                "{} is not a program in the providers' directory",
                self.program.display()
            ))
        } else if !self.api_version.starts_with(API_GROUP) {
            Err(format!("apiVersion must be {API_GROUP}v1"))
        } else if self.match_images.is_empty() {
            Err("matchImages must not be empty".to_owned())
        } else if attributes.is_some_and(|attributes| attributes["requireServiceAccount"] == true) {
            Err("service account tokens for plugins are not supported: remove tokenAttributes".to_owned())
        } else {
            Ok(())
        }
    }

    async fn run(&self, image: &str) -> Result<Response, RunError> {
        let variables = self.env.iter().flatten();
        let mut command = Command::new(&self.program);
        // The member's own variables can hold a ticket or the join secret.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ENGENHO_")) {
            command.env_remove(name);
        }
        let mut child = command
            .args(self.args.iter().flatten())
            .envs(variables.map(|variable| (&variable.name, &variable.value)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let request = json!({"apiVersion": self.api_version, "kind": "CredentialProviderRequest", "image": image});
        if let Some(mut stdin) = child.stdin.take() {
            // A plugin may respond without reading the request.
            let _ = stdin.write_all(format!("{request}\n").as_bytes()).await;
        }
        let (stdout, stderr) = tokio::join!(read(child.stdout.take()), read(child.stderr.take()));
        let status = child.wait().await?;
        if !status.success() {
            let output: String = String::from_utf8_lossy(&stderr).trim().chars().take(500).collect();
            return Err(RunError::Exit { status, output });
        }
        // The parser's message could quote a password.
        let response = serde_json::from_slice::<Response>(&stdout).ok();
        let response = response.filter(|response| response.api_version == self.api_version);
        response.ok_or_else(|| RunError::Response(self.api_version.clone()))
    }
}

async fn read(pipe: Option<impl AsyncRead + Unpin>) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        let _ = pipe.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).await;
    }
    bytes
}

/// Responses and their expiry, by image, by registry, or under "" for all.
///
/// A plain map instead of `moka`: the mutex that serialises the plugin's runs already guards it.
type Cache = BTreeMap<String, (Instant, Entries)>;

/// The configured plugins. Each runs once at a time, so that pods which start together share one response.
#[derive(Default)]
pub(super) struct Providers(Vec<(CredentialProvider, Mutex<Cache>)>);

impl Providers {
    pub(crate) fn new(providers: Vec<CredentialProvider>) -> Self {
        Self(
            providers
                .into_iter()
                .map(|provider| (provider, Mutex::default()))
                .collect(),
        )
    }

    /// Returns the credentials of every plugin that matches an image. One that fails is logged and left out.
    pub(crate) async fn provide(&self, registry: &str, repository: &str) -> Vec<Entries> {
        let mut all = Vec::new();
        for (provider, cache) in &self.0 {
            let mut patterns = provider.match_images.iter();
            if !patterns.any(|pattern| credentials::is_match(pattern, registry, repository)) {
                continue;
            }
            let asked = async { ask(provider, &mut *cache.lock().await, registry, repository).await };
            let answer = tokio::time::timeout(TIMEOUT, asked).await;
            match answer.unwrap_or(Err(RunError::Timeout)) {
                Ok(entries) => all.push(entries),
                Err(error) => tracing::warn!(
                    provider = provider.name,
                    registry,
                    error = error.to_string(),
                    "image credential provider failed"
                ),
            }
        }
        all
    }
}

async fn ask(
    provider: &CredentialProvider,
    cache: &mut Cache,
    registry: &str,
    repository: &str,
) -> Result<Entries, RunError> {
    let image = format!("{registry}/{repository}");
    let keys = [image.as_str(), registry, ""];
    cache.retain(|_, (expiry, _)| *expiry > Instant::now());
    if let Some((_, entries)) = keys.iter().find_map(|key| cache.get(*key)) {
        return Ok(entries.clone());
    }
    let response = provider.run(&image).await?;
    let entries = credentials::entries(&response.auth);
    let lifetime = response.cache_duration.unwrap_or(provider.default_cache_duration);
    let expiry = Instant::now().checked_add(lifetime.into());
    if let Some(expiry) = expiry.filter(|_| !lifetime.is_negative() && cache.len() < CACHED_MAX) {
        cache.insert(
            keys[response.cache_key_type as usize].to_owned(),
            (expiry, entries.clone()),
        );
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A provider that is `/bin/sh` with a script.
    fn config(script: &str, log: &Path) -> Value {
        json!({"kind": "CredentialProviderConfig", "providers": [{
            "name": "sh", "matchImages": ["*.ecr.example"], "defaultCacheDuration": "1h", "args": ["-c", script],
            "apiVersion": "credentialprovider.kubelet.k8s.io/v1", "env": [{"name": "LOG", "value": log}],
        }]})
    }

    #[tokio::test]
    async fn plugin_runs_once_per_cache_key_and_only_for_matching_images() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("requests");
        let response = json!({"apiVersion": "credentialprovider.kubelet.k8s.io/v1", "cacheKeyType": "Registry",
            "auth": {"*.ecr.example": {"username": "AWS", "password": "token"}}});
        let config = config(
            &format!("cat >>$LOG; env | grep ^ENGENHO_ >>$LOG; echo '{response}'"),
            &log,
        );
        let providers = Providers::new(CredentialProvider::read_all(config, Path::new("/bin")).unwrap());

        for (registry, repository) in [("a.ecr.example", "x"), ("a.ecr.example", "y"), ("b.ecr.example", "x")] {
            let found = credentials::lookup(providers.provide(registry, repository).await, registry, repository);
            assert_eq!(found[0].password, "token");
        }
        assert!(providers.provide("docker.io", "x").await.is_empty());
        let requests = std::fs::read_to_string(log).unwrap();
        let images = requests
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap()["image"].take());
        assert_eq!(images.collect::<Vec<_>>(), ["a.ecr.example/x", "b.ecr.example/x"]);
    }

    #[tokio::test]
    async fn failing_plugin_gives_no_credentials_and_a_missing_one_is_refused() {
        let config = config("exit 1", Path::new(""));
        let providers = Providers::new(CredentialProvider::read_all(config.clone(), Path::new("/bin")).unwrap());
        assert!(providers.provide("a.ecr.example", "x").await.is_empty());
        let error = CredentialProvider::read_all(config, Path::new("/nowhere")).unwrap_err();
        assert!(error.contains("/nowhere/sh"), "{error}");
    }
}
