//! Client of Vault's KV version 2 engine, which logs in with a ServiceAccount of the source's namespace.

use std::collections::BTreeMap;
use std::time::Duration;

use engenho_apimachinery::json::text;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::outbound::url;
use engenho_controller_runtime::segment;
use engenho_http::retry;
use foundation::Backoff;
use http::{HeaderMap, Method, Request, StatusCode};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::error::{SpecError, VaultError};
use crate::reference::check_path;
use crate::resolver::Values;

/// Timeout of one request with its retries. A login and a read must fit into the 10 s that a kubelet waits.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Number of attempts after a temporary refusal, and the delay between them.
const ATTEMPTS: u32 = 3;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(1));

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Vault {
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
pub(crate) struct Session {
    vault: Vault,
    token: String,
}

impl Vault {
    pub(crate) fn validate(&self) -> Result<(), SpecError> {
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

    pub(crate) fn refresh_interval(&self) -> Result<Duration, SpecError> {
        crate::source::interval(&self.refresh_interval).map_err(|error| error.within("refreshInterval"))
    }

    pub(crate) async fn log_in(self, server: &Loopback, namespace: &str) -> Result<Session, VaultError> {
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
        let (answer, _) = self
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

    /// Sends a POST if there is a body, otherwise a GET. Returns the response, both decoded and as it was sent.
    async fn call(
        &self,
        server: &Loopback,
        token: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<(Value, Vec<u8>), VaultError> {
        let path: Vec<String> = path.split('/').filter(|part| !part.is_empty()).map(segment).collect();
        let path = format!("/v1/{}", path.join("/"));
        let mut address = self.address.trim_end_matches('/').to_owned();
        let (start, mut attempt, mut is_redirected) = (Instant::now(), 1, false);
        let mut timeout = TIMEOUT;
        loop {
            let mut request = Request::builder()
                .method(if body.is_some() { Method::POST } else { Method::GET })
                .uri(format!("{address}{path}"))
                // A Vault Proxy or Agent can require this header.
                .header("x-vault-request", "true");
            for (name, value) in [("x-vault-token", token), ("x-vault-namespace", &self.namespace)] {
                if !value.is_empty() {
                    request = request.header(name, value);
                }
            }
            let request = request.body(body.as_ref().map(Value::to_string).unwrap_or_default().into())?;
            let response = server
                .fetch(request, &self.ca_bundle, timeout)
                .await
                .map_err(|reason| VaultError::Unreachable {
                    address: address.clone(),
                    reason,
                })?;
            let (status, headers) = (response.status(), response.headers());
            if !is_redirected && let Some(active) = active_node(status, headers, &address) {
                (address, is_redirected) = (active, true);
            } else if let Some(pause) = retry_pause(status, headers, attempt)
                && start.elapsed().saturating_add(pause) < TIMEOUT
            {
                attempt += 1;
                tokio::time::sleep(pause).await;
            } else {
                let jwt = body.as_ref().map_or("", |body| text(&body["jwt"]));
                return Ok((answer(status, response.body(), [token, jwt])?, response.body().to_vec()));
            }
            timeout = TIMEOUT.saturating_sub(start.elapsed());
        }
    }
}

/// Returns the address to which a standby redirects, unless the credentials would then be sent without TLS.
fn active_node(status: StatusCode, headers: &HeaderMap, address: &str) -> Option<String> {
    let (active, _) = headers.get("location")?.to_str().ok()?.split_once("/v1/")?;
    let is_safe = active.starts_with("https://") || address.starts_with("http://");
    let is_valid = active.len() <= 512 && url::check_base(active).is_ok();
    (matches!(status.as_u16(), 301 | 302 | 307 | 308) && is_safe && is_valid).then(|| active.to_owned())
}

/// Returns the delay before another attempt. 412 comes from a standby that does not know a new token yet.
fn retry_pause(status: StatusCode, headers: &HeaderMap, attempt: u32) -> Option<Duration> {
    let is_transient = retry::is_transient(status) || status == StatusCode::PRECONDITION_FAILED;
    retry::pause(&BACKOFF, attempt, ATTEMPTS, retry::after(headers)).filter(|_| is_transient)
}

/// Returns the cause of an error response. Vault's 404 has no `errors`.
fn cause(status: StatusCode, answer: &Value) -> &str {
    let metadata = &answer["data"]["metadata"];
    match answer["errors"][0].as_str().or(answer["warnings"][0].as_str()) {
        Some(message) => message,
        None if metadata["destroyed"] == true => "the secret's latest version was destroyed; write a new one",
        None if !text(&metadata["deletion_time"]).is_empty() => {
            "the secret's latest version was deleted; undelete it, or write a new one"
        }
        None if status == StatusCode::NOT_FOUND => {
            "check the path (without the mount and data/), the role's policy, and that the engine is KV version 2"
        }
        None if status.is_redirection() => "set address to the active node",
        None => "",
    }
}

/// Decodes a response. An error quotes Vault's own message, without the `credentials` of the request.
pub(crate) fn answer(status: StatusCode, body: &[u8], credentials: [&str; 2]) -> Result<Value, VaultError> {
    // The first decoder limits memory.
    let is_bounded = engenho_patch::decode::json_untyped(body).is_ok();
    let answer: Option<Value> = is_bounded.then(|| serde_json::from_slice(body).ok()).flatten();
    if !status.is_success() {
        let mut message = cause(status, &answer.unwrap_or_default()).to_owned();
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

/// Returns the fields of a secret, from a body that [`answer`] has accepted. One that is not a string is returned as JSON.
pub(crate) fn values(body: &[u8]) -> Values {
    #[derive(Deserialize)]
    struct Data<T> {
        data: T,
    }
    let secret = serde_json::from_slice::<Data<Data<BTreeMap<String, &RawValue>>>>(body);
    let fields = secret.map(|secret| secret.data.data).unwrap_or_default();
    let value = |json: &str| serde_json::from_str::<String>(json).unwrap_or_else(|_| compact(json));
    let fields = fields.into_iter().filter(|(_, field)| field.get() != "null");
    fields
        .map(|(name, field)| (name, value(field.get()).into_bytes()))
        .collect()
}

/// Removes white space and Go's escapes of `<`, `>` and `&` from JSON. Numbers keep their digits.
fn compact(mut json: &str) -> String {
    let mut compacted = String::new();
    while let Some(at) = json.find('"') {
        let mut strings = serde_json::Deserializer::from_str(&json[at..]).into_iter::<Value>();
        let Some(Ok(string)) = strings.next() else { break };
        compacted.extend(json[..at].split_whitespace());
        compacted.push_str(&string.to_string());
        json = &json[at + strings.byte_offset()..];
    }
    compacted.extend(json.split_whitespace());
    compacted
}

impl Session {
    /// Reads the fields of the secret at `path`.
    pub(crate) async fn read(&self, server: &Loopback, path: &str) -> Result<Values, VaultError> {
        let path = format!("{}/data/{path}", self.vault.mount);
        let (_, body) = self.vault.call(server, &self.token, &path, None).await?;
        Ok(values(&body))
    }

    /// Returns the size of the fields that have no small limit.
    pub(crate) fn size(&self) -> usize {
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
    pub(crate) async fn log_out(self, server: Loopback) {
        if let Err(error) = self
            .vault
            .call(&server, &self.token, "auth/token/revoke-self", Some(json!({})))
            .await
        {
            tracing::debug!(%error, "failed to revoke a Vault token");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(name: &'static str, value: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(name, value.parse().unwrap());
        headers
    }

    #[test]
    fn numbers_keep_their_digits() {
        let body = br#"{"data": {"data": {"a": 1.10, "b": 123456789012345678901234, "c": {"x \u0026": [1e3, true]}, "d": null}}}"#;
        let found = Vec::from_iter(
            values(body)
                .into_values()
                .map(|value| String::from_utf8(value).unwrap()),
        );
        assert_eq!(found, ["1.10", "123456789012345678901234", r#"{"x &":[1e3,true]}"#]);
    }

    #[test]
    fn redirect_is_followed_unless_it_drops_tls() {
        for (address, location, expected) in [
            ("https://a", "https://b:8200/v1/x", Some("https://b:8200")),
            ("http://a", "http://b/v1/x", Some("http://b")),
            ("https://a", "http://b/v1/x", None),
            ("https://a", "https://login/?next=/v1/x", None),
        ] {
            let active = active_node(StatusCode::TEMPORARY_REDIRECT, &header("location", location), address);
            assert_eq!(active.as_deref(), expected);
        }
    }

    #[test]
    fn only_temporary_refusals_are_retried() {
        let headers = header("retry-after", "2");
        for (status, attempt, seconds) in [(429, 1, Some(2)), (412, 2, Some(2)), (503, 3, None), (403, 1, None)] {
            let pause = retry_pause(StatusCode::from_u16(status).unwrap(), &headers, attempt);
            assert_eq!(pause, seconds.map(Duration::from_secs));
        }
    }

    #[test]
    fn missing_secret_is_explained() {
        for (body, expected) in [
            (r#"{"errors":[]}"#, "KV version 2"),
            (r#"{"data":{"metadata":{"deletion_time":"2027"}}}"#, "was deleted"),
        ] {
            let error = answer(StatusCode::NOT_FOUND, body.as_bytes(), ["", ""]).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
