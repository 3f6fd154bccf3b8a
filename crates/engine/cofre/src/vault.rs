//! Client of Vault's KV version 2 engine, which logs in with a ServiceAccount of the source's namespace.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use engenho_apimachinery::json::text;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::outbound::url;
use engenho_controller_runtime::segment;
use http::{Method, Request};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::reference::check_path;

/// Timeout of one request. A login and a read must fit into the 10 s that a kubelet waits.
const TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Vault {
    address: String,
    #[serde(default)]
    ca_bundle: String,
    #[serde(default)]
    namespace: String,
    mount: String,
    auth_mount: String,
    role: String,
    pub service_account_name: String,
    audience: String,
    refresh_interval: String,
}

/// A Vault token, and the secrets that were read with it.
pub struct Session {
    vault: Vault,
    token: String,
    /// Each secret is read once, so that its fields are of one version.
    secrets: BTreeMap<String, Result<Value, String>>,
}

impl Vault {
    pub fn validate(&self) -> Result<()> {
        url::check_base(&self.address).map_err(|rule| anyhow!("address {rule}"))?;
        ensure!(
            self.ca_bundle.is_empty() || self.ca_bundle.contains("BEGIN CERTIFICATE"),
            "caBundle must be PEM text, not base64 of it"
        );
        ensure!(
            !self.service_account_name.contains('/'),
            "serviceAccountName must be a name in this namespace"
        );
        check_path(self.mount.trim_matches('/')).context("mount")?;
        check_path(self.auth_mount.trim_matches('/')).context("authMount")?;
        self.refresh_interval().map(drop)
    }

    pub fn refresh_interval(&self) -> Result<Duration> {
        crate::source::interval(&self.refresh_interval).context("refreshInterval")
    }

    pub async fn log_in(self, server: &Loopback, namespace: &str) -> Result<Session> {
        let path = format!(
            "/api/v1/namespaces/{namespace}/serviceaccounts/{}/token",
            segment(&self.service_account_name)
        );
        let request = json!({
            "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
            "spec": {"audiences": [self.audience], "expirationSeconds": 600},
        });
        let (_, issued) = server
            .request(
                ("system:engenho:cofre", "system:masters"),
                Method::POST,
                &path,
                &request,
            )
            .await?;
        let jwt = issued["status"]["token"]
            .as_str()
            .with_context(|| text(&issued["message"]).to_owned())?;
        let (path, login) = (
            format!("auth/{}/login", self.auth_mount),
            json!({"role": self.role, "jwt": jwt}),
        );
        let answer = self
            .call(server, "", &path, Some(login))
            .await
            .with_context(|| format!("failed to log in with role {:?}", self.role))?;
        let token = answer["auth"]["client_token"]
            .as_str()
            .context("Vault's answer to the login has no token")?
            .to_owned();
        Ok(Session {
            vault: self,
            token,
            secrets: BTreeMap::new(),
        })
    }

    /// Sends a POST if there is a body, otherwise a GET.
    async fn call(&self, server: &Loopback, token: &str, path: &str, body: Option<Value>) -> Result<Value> {
        let path: Vec<String> = path.split('/').filter(|part| !part.is_empty()).map(segment).collect();
        let mut request = Request::builder()
            .method(if body.is_some() { Method::POST } else { Method::GET })
            .uri(format!("{}/v1/{}", self.address.trim_end_matches('/'), path.join("/")));
        for (name, value) in [("x-vault-token", token), ("x-vault-namespace", &self.namespace)] {
            if !value.is_empty() {
                request = request.header(name, value);
            }
        }
        let request = request.body(body.map(|body| body.to_string()).unwrap_or_default().into())?;
        let response = server
            .fetch(request, &self.ca_bundle, TIMEOUT)
            .await
            .map_err(|error| anyhow!("Vault at {}: {error}", self.address))?;
        let answer: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        if !response.status().is_success() {
            let words: Vec<&str> = text(&answer["errors"][0]).split_whitespace().collect();
            bail!(
                "{}",
                format!("Vault answered {}: {:.200}", response.status(), words.join(" ")).trim_end_matches(": ")
            );
        }
        Ok(answer)
    }
}

impl Session {
    /// Reads `SECRET/PATH#FIELD`. A field that is not a string is returned as JSON.
    pub async fn read(&mut self, server: &Loopback, reference: &str) -> Result<Vec<u8>> {
        let (path, field) = reference
            .split_once('#')
            .context("a reference to Vault must end in #FIELD")?;
        if !self.secrets.contains_key(path) {
            let answer = self
                .vault
                .call(server, &self.token, &format!("{}/data/{path}", self.vault.mount), None)
                .await;
            self.secrets
                .insert(path.to_owned(), answer.map_err(|error| error.to_string()));
        }
        match &self.secrets[path].as_ref().map_err(|error| anyhow!("{error}"))?["data"]["data"][field] {
            Value::Null => bail!("the secret has no field {field:?}"),
            Value::String(value) => Ok(value.clone().into()),
            other => Ok(other.to_string().into()),
        }
    }

    /// Revokes the token, which Vault would otherwise store until it expires.
    pub async fn log_out(self, server: Loopback) {
        if let Err(error) = self
            .vault
            .call(&server, &self.token, "auth/token/revoke-self", Some(json!({})))
            .await
        {
            tracing::debug!(%error, "failed to revoke a Vault token");
        }
    }
}
