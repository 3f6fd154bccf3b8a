//! Client of Vault's KV version 2 engine, which logs in with a ServiceAccount of the source's namespace.

use std::time::Duration;

use engenho_apimachinery::json::{fields, text};
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::outbound::url;
use engenho_controller_runtime::segment;
use http::{Method, Request, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::error::{SpecError, VaultError};
use crate::reference::check_path;
use crate::resolver::Values;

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

/// A Vault token.
pub struct Session {
    vault: Vault,
    token: String,
}

impl Vault {
    pub fn validate(&self) -> Result<(), SpecError> {
        url::check_base(&self.address).map_err(|rule| SpecError::Address { rule: rule.to_string() })?;
        if !self.ca_bundle.is_empty() && !self.ca_bundle.contains("BEGIN CERTIFICATE") {
            return Err(SpecError::CaBundle);
        }
        if self.service_account_name.contains('/') {
            return Err(SpecError::ServiceAccountName);
        }
        check_path(self.mount.trim_matches('/')).map_err(|source| SpecError::Path { field: "mount", source })?;
        check_path(self.auth_mount.trim_matches('/')).map_err(|source| SpecError::Path {
            field: "authMount",
            source,
        })?;
        self.refresh_interval().map(drop)
    }

    pub fn refresh_interval(&self) -> Result<Duration, SpecError> {
        crate::source::interval(&self.refresh_interval).map_err(|error| error.within("refreshInterval"))
    }

    pub async fn log_in(self, server: &Loopback, namespace: &str) -> Result<Session, VaultError> {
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
            .ok_or_else(|| VaultError::TokenRequest(text(&issued["message"]).to_owned()))?;
        let (path, login) = (
            format!("auth/{}/login", self.auth_mount),
            json!({"role": self.role, "jwt": jwt}),
        );
        let answer = self
            .call(server, "", &path, Some(login))
            .await
            .map_err(|error| VaultError::Login {
                role: self.role.clone(),
                source: Box::new(error),
            })?;
        let token = answer["auth"]["client_token"]
            .as_str()
            .ok_or(VaultError::NoToken)?
            .to_owned();
        Ok(Session { vault: self, token })
    }

    /// Sends a POST if there is a body, otherwise a GET.
    async fn call(&self, server: &Loopback, token: &str, path: &str, body: Option<Value>) -> Result<Value, VaultError> {
        let path: Vec<String> = path.split('/').filter(|part| !part.is_empty()).map(segment).collect();
        let mut request = Request::builder()
            .method(if body.is_some() { Method::POST } else { Method::GET })
            .uri(format!("{}/v1/{}", self.address.trim_end_matches('/'), path.join("/")));
        for (name, value) in [("x-vault-token", token), ("x-vault-namespace", &self.namespace)] {
            if !value.is_empty() {
                request = request.header(name, value);
            }
        }
        let jwt = body.as_ref().map_or("", |body| text(&body["jwt"])).to_owned();
        let request = request.body(body.map(|body| body.to_string()).unwrap_or_default().into())?;
        let response = server
            .fetch(request, &self.ca_bundle, TIMEOUT)
            .await
            .map_err(|reason| VaultError::Unreachable {
                address: self.address.clone(),
                reason,
            })?;
        answer(response.status(), response.body(), [token, &jwt])
    }
}

/// Decodes a response. An error quotes Vault's own message, without the `credentials` of the request.
pub fn answer(status: StatusCode, body: &[u8], credentials: [&str; 2]) -> Result<Value, VaultError> {
    // The first decoder limits memory, and the second keeps the spelling of numbers that pods already have.
    let is_bounded = engenho_patch::decode::json_untyped(body).is_ok();
    let answer: Option<Value> = is_bounded.then(|| serde_json::from_slice(body).ok()).flatten();
    if !status.is_success() {
        let mut message = answer
            .as_ref()
            .map_or("", |answer| text(&answer["errors"][0]))
            .to_owned();
        for credential in credentials.into_iter().filter(|credential| !credential.is_empty()) {
            message = message.replace(credential, "***");
        }
        let words: Vec<&str> = message.split_whitespace().take(200).collect();
        let refusal = format!("Vault answered {status}: {:.200}", words.join(" "));
        return Err(VaultError::Refused(refusal.trim_end_matches(": ").to_owned()));
    }
    if !body.is_empty() && answer.is_none() {
        return Err(VaultError::NotJson);
    }
    Ok(answer.unwrap_or_default())
}

/// Returns the fields of a secret. One that is not a string is returned as JSON.
pub fn values(answer: &Value) -> Values {
    let value = |value: &Value| {
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned)
            .into_bytes()
    };
    let fields = fields(&answer["data"]["data"]).filter(|(_, field)| !field.is_null());
    fields.map(|(name, field)| (name.clone(), value(field))).collect()
}

impl Session {
    /// Reads the fields of the secret at `path`.
    pub async fn read(&self, server: &Loopback, path: &str) -> Result<Values, VaultError> {
        let path = format!("{}/data/{path}", self.vault.mount);
        Ok(values(&self.vault.call(server, &self.token, &path, None).await?))
    }

    /// Returns the size of the fields that have no small limit.
    pub fn size(&self) -> usize {
        let Vault {
            address,
            ca_bundle,
            namespace,
            role,
            audience,
            ..
        } = &self.vault;
        [&self.token, address, ca_bundle, namespace, role, audience]
            .map(String::len)
            .iter()
            .sum()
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
