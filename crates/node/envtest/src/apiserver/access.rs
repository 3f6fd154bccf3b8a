//! kube-apiserver's flags for authentication and authorization. The older ones become the structured configuration
//! files that a member reads.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use engenho_apiconfig::authentication::{Authentication, AuthenticationFiles};
use engenho_apiconfig::authorization;
use engenho_apiserver::outbound::Outbound;
use engenho_apiserver::{Anonymous, AuthorizerChain, JwksFetches, TokenAuthenticator, TokenError};
use engenho_authn::Accepted;
use engenho_authn::structured::AuthenticationConfig;
use foundation::{file, task};
use serde_json::{Value, json};

use super::credentials::Bundle;
use crate::flags::{Flags, invalid};

const API_VERSION: &str = "apiserver.config.k8s.io/v1";
const UID_HEADER: &str = "X-Remote-Uid";
/// Interval at which the configuration files are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
const OIDC_ALGORITHMS: [&str; 8] = ["RS256", "RS384", "RS512", "ES256", "ES384", "PS256", "PS384", "PS512"];

/// The authenticators and authorizers.
pub(super) struct Access {
    pub authentication: Arc<Authentication>,
    /// The OIDC and webhook authenticators.
    pub further_tokens: Vec<Arc<dyn TokenAuthenticator>>,
    pub anonymous: Anonymous,
    pub authorizers: Arc<AuthorizerChain>,
    /// The front proxy's entries of the ConfigMap `extension-apiserver-authentication`.
    pub published: BTreeMap<String, String>,
}

impl Access {
    /// Reads the flags, and starts reloading the configuration files that they name. Generated files go into `dir`.
    pub(crate) fn of(flags: &Flags, dir: &Path, issuer: &str, outbound: &Arc<dyn Outbound>) -> Result<Self> {
        let mut files = AuthenticationFiles {
            tokens: flags.path("token-auth-file"),
            config: flags.path("authentication-config"),
            webhook: flags.path("authentication-token-webhook-config-file"),
            webhook_version: flags
                .text("authentication-token-webhook-version")
                .unwrap_or("v1beta1")
                .to_owned(),
            front_proxy_ca: flags.path("requestheader-client-ca-file"),
            ..AuthenticationFiles::default()
        };
        let reads_uid = match flags.text("requestheader-uid-headers") {
            Some(other) if !other.eq_ignore_ascii_case(UID_HEADER) => {
                return Err(invalid("requestheader-uid-headers", other, &"expected X-Remote-Uid"));
            }
            given => given.is_some(),
        };
        let mut published = BTreeMap::new();
        if let Some(bundle) = Bundle::of(flags, "requestheader-client-ca-file")? {
            let names = flags.list("requestheader-allowed-names");
            let lists = [
                ("allowed-names", names.clone()),
                ("username-headers", vec!["X-Remote-User"]),
                ("group-headers", vec!["X-Remote-Group"]),
                ("extra-headers-prefix", vec!["X-Remote-Extra-"]),
            ];
            let uid = reads_uid.then(|| ("uid-headers", vec![UID_HEADER]));
            let lists = lists.into_iter().chain(uid);
            published.extend(lists.map(|(key, list)| (format!("requestheader-{key}"), json!(list).to_string())));
            published.insert("requestheader-client-ca-file".to_owned(), bundle.pem);
            files.front_proxy_names = names.into_iter().map(str::to_owned).collect();
        }
        let oidc = flags.text("oidc-issuer-url");
        if let Some(url) = oidc {
            ensure!(
                files.config.is_none(),
                "--oidc-issuer-url conflicts with --authentication-config; remove one"
            );
            let document = oidc_configuration(flags, url)?;
            AuthenticationConfig::parse(&document.to_string(), &[issuer.to_owned()])
                .context("invalid --oidc-* flags")?;
            files.config = Some(write(dir, "oidc-flags.json", &document)?);
        }
        let mut authentication = Authentication::read(&files, outbound, issuer)?;
        if let Some(proxy) = &mut authentication.front_proxy {
            proxy.reads_uid = reads_uid;
        }
        let authentication = Arc::new(authentication);
        let mut further_tokens = authentication.further();
        if oidc.is_some() {
            let providers = Arc::clone(&further_tokens[0]);
            further_tokens[0] = Arc::new(WithAlgorithms {
                providers,
                algorithms: oidc_algorithms(flags)?,
            });
        }
        let authorizers = authorization::read(Some(&authorization_file(flags, dir)?), "kube-apiserver", outbound)?;
        let anonymous = if flags.is_on("anonymous-auth") == Some(false) {
            Anonymous::Nowhere
        } else if authorizers.types().contains(&"AlwaysAllow") {
            // Upstream turns anonymous requests off here. envtest's health check needs these.
            Anonymous::Paths(["/healthz", "/livez", "/readyz"].map(str::to_owned).into())
        } else {
            authentication.anonymous.borrow().clone()
        };
        if flags.path("authentication-config").is_some() {
            let authentication = Arc::clone(&authentication);
            keep_reloading(move || {
                let authentication = Arc::clone(&authentication);
                let files = files.clone();
                async move { authentication.reload_providers(&files).await }
            });
        }
        if let Some(path) = flags.path("authorization-config") {
            let authorizers = Arc::clone(&authorizers);
            keep_reloading(move || std::future::ready(authorization::reload(&authorizers, &path)));
        }
        Ok(Self {
            authentication,
            further_tokens,
            anonymous,
            authorizers,
            published,
        })
    }
}

/// Calls `reload` periodically until the process ends, and logs each new error.
fn keep_reloading<F: Future<Output = Result<()>> + Send>(reload: impl Fn() -> F + Send + Sync + 'static) {
    let polling = async move {
        let mut last = None;
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let error = reload().await.err().map(|error| format!("{error:#}"));
            if let Some(error) = error.as_ref().filter(|_| error != last) {
                tracing::warn!(
                    error,
                    "failed to reload a configuration file; the last valid one stays in effect"
                );
            }
            last = error;
        }
    };
    task::isolated::<()>("configuration reload", polling).spawn();
}

fn write(dir: &Path, name: &str, document: &Value) -> Result<PathBuf> {
    let path = dir.join(name);
    let written = file::replace_volatile(&path, document.to_string(), file::PRIVATE);
    written.with_context(|| format!("failed to write {}; check etcd's --data-dir", path.display()))?;
    Ok(path)
}

fn oidc_configuration(flags: &Flags, url: &str) -> Result<Value> {
    let client = flags
        .text("oidc-client-id")
        .context("--oidc-issuer-url needs a client; pass --oidc-client-id")?;
    let claim = flags.text("oidc-username-claim").unwrap_or("sub");
    let prefix = match flags.text("oidc-username-prefix") {
        None if claim != "email" => format!("{url}#"),
        None | Some("-") => String::new(),
        Some(prefix) => prefix.to_owned(),
    };
    let mut mappings = BTreeMap::from([("username", json!({"claim": claim, "prefix": prefix}))]);
    if let Some(claim) = flags.text("oidc-groups-claim") {
        let prefix = flags.text("oidc-groups-prefix").unwrap_or_default();
        mappings.insert("groups", json!({"claim": claim, "prefix": prefix}));
    }
    let mut rules = Vec::new();
    for pair in flags.all("oidc-required-claim") {
        let split = pair.split_once('=');
        let (claim, value) = split.ok_or_else(|| invalid("oidc-required-claim", pair, &"expected CLAIM=VALUE"))?;
        rules.push(json!({"claim": claim.trim(), "requiredValue": value.trim()}));
    }
    let authority = Bundle::of(flags, "oidc-ca-file")?.unwrap_or_default().pem;
    let issuer = json!({"url": url, "audiences": [client], "certificateAuthority": authority});
    let jwt = json!({"issuer": issuer, "claimMappings": mappings, "claimValidationRules": rules});
    Ok(json!({"apiVersion": API_VERSION, "kind": "AuthenticationConfiguration", "jwt": [jwt]}))
}

fn oidc_algorithms(flags: &Flags) -> Result<Vec<String>> {
    let given = flags.list("oidc-signing-algs");
    if let Some(other) = given.iter().find(|name| !OIDC_ALGORITHMS.contains(name)) {
        let reason = format!("expected one of {}", OIDC_ALGORITHMS.join(", "));
        return Err(invalid("oidc-signing-algs", other, &reason));
    }
    let names = if given.is_empty() { vec!["RS256"] } else { given };
    Ok(names.into_iter().map(str::to_owned).collect())
}

/// OIDC providers that see only the tokens of `--oidc-signing-algs`.
struct WithAlgorithms {
    providers: Arc<dyn TokenAuthenticator>,
    algorithms: Vec<String>,
}

#[derive(serde::Deserialize)]
struct JwtHeader {
    alg: String,
}

#[async_trait::async_trait]
impl TokenAuthenticator for WithAlgorithms {
    async fn authenticate(&self, token: &str, audiences: &[String]) -> Result<Accepted, TokenError> {
        let header = token.split('.').next().unwrap_or_default();
        let header = data_encoding::BASE64URL_NOPAD
            .decode(header.as_bytes())
            .unwrap_or_default();
        if serde_json::from_slice::<JwtHeader>(&header).is_ok_and(|header| self.algorithms.contains(&header.alg)) {
            self.providers.authenticate(token, audiences).await
        } else {
            Err(TokenError::Unknown)
        }
    }

    fn jwks_fetches(&self) -> Vec<JwksFetches> {
        self.providers.jwks_fetches()
    }
}

/// Returns the path of the AuthorizationConfiguration.
fn authorization_file(flags: &Flags, dir: &Path) -> Result<PathBuf> {
    let mut modes = flags.list("authorization-mode");
    if let Some(path) = flags.path("authorization-config") {
        ensure!(
            modes.is_empty(),
            "--authorization-mode conflicts with --authorization-config; remove one"
        );
        return Ok(path);
    }
    if modes.is_empty() {
        modes.push("AlwaysAllow");
    }
    let mut authorizers = Vec::new();
    for (at, mode) in modes.iter().enumerate() {
        authorizers.push(match *mode {
            // A suite may append the mode that envtest already passes.
            _ if modes[..at].contains(mode) => continue,
            "Node" | "RBAC" | "AlwaysAllow" | "AlwaysDeny" => json!({"type": mode, "name": mode.to_lowercase()}),
            "Webhook" => json!({"type": mode, "name": "default", "webhook": authorization_webhook(flags)?}),
            _ => {
                let reason = "expected Node, RBAC, Webhook, AlwaysAllow or AlwaysDeny";
                return Err(invalid("authorization-mode", mode, &reason));
            }
        });
    }
    let document = json!({"apiVersion": API_VERSION, "kind": "AuthorizationConfiguration", "authorizers": authorizers});
    write(dir, "authorization-flags.json", &document)
}

fn authorization_webhook(flags: &Flags) -> Result<Value> {
    let kubeconfig = flags.path("authorization-webhook-config-file");
    let kubeconfig = kubeconfig.context("the mode Webhook has no server; pass --authorization-webhook-config-file")?;
    let authorized = flags
        .duration("authorization-webhook-cache-authorized-ttl")?
        .unwrap_or(Duration::from_secs(300));
    let others = flags
        .duration("authorization-webhook-cache-unauthorized-ttl")?
        .unwrap_or(Duration::from_secs(30));
    let ttl = |ttl: Duration| format!("{}ms", ttl.as_millis().max(1));
    Ok(json!({
        "authorizedTTL": ttl(authorized),
        "cacheAuthorizedRequests": !authorized.is_zero(),
        "unauthorizedTTL": ttl(others),
        "cacheUnauthorizedRequests": !others.is_zero(),
        "timeout": "30s",
        "subjectAccessReviewVersion": flags.text("authorization-webhook-version").unwrap_or("v1beta1"),
        "failurePolicy": "NoOpinion",
        "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": std::path::absolute(kubeconfig)?},
    }))
}
