//! The admin API through the Kubernetes API: its routes are non-resource URLs under [`PREFIX`], which RBAC decides.

use std::path::PathBuf;

use anyhow::Context;
use bytes::Bytes;
use http::{Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use kube::config::KubeConfigOptions;

use crate::api::{AdminApi, Failure, FailureKind, UpgradeRequest};
pub use crate::wire::REQUEST_BYTES_MAX;
use crate::{caller, kubeconfig, server, wire};

/// The start of every route's URL path.
pub const PREFIX: &str = "/engenho";

/// A context of a kubeconfig file.
#[derive(Debug, Clone)]
pub struct KubeContext {
    /// The file.
    pub path: PathBuf,
    /// The context's name; `None` for the current one.
    pub name: Option<String>,
}

impl KubeContext {
    /// Reads the file. Certificates, tokens and exec plugins work as in kubectl.
    pub async fn load(&self) -> anyhow::Result<kube::Config> {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let load = async {
            let file = kubeconfig::read(&self.path, self.name.as_deref())?;
            let options = KubeConfigOptions {
                context: self.name.clone(),
                ..Default::default()
            };
            anyhow::Ok(kube::Config::from_custom_kubeconfig(file, &options).await?)
        };
        let mut config = load
            .await
            .with_context(|| format!("failed to use the kubeconfig {}", self.path.display()))?;
        // Commands are not idempotent, and a lost quorum must be reported at once.
        config.default_retry = false;
        Ok(config)
    }
}

/// Sends one request. An error of the API server itself is returned as a [`Failure`].
pub(crate) async fn exchange(
    client: &kube::Client,
    method: Method,
    path: &str,
    body: Bytes,
) -> anyhow::Result<(StatusCode, Bytes)> {
    let request = Request::builder()
        .method(method)
        .uri(format!("{PREFIX}{path}"))
        .header(header::CONTENT_TYPE, "application/json");
    let (head, body) = client.send(request.body(body.into())?).await?.into_parts();
    let body = Limited::new(body, wire::RESPONSE_BYTES_MAX)
        .collect()
        .await
        .map_err(anyhow::Error::from_boxed)?
        .to_bytes();
    if head.status.is_success() || serde_json::from_slice::<Failure>(&body).is_ok() {
        return Ok((head.status, body));
    }
    let status: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    let message = status["message"].as_str().unwrap_or(head.status.as_str());
    let (kind, message) = match head.status.as_u16() {
        401 => (
            FailureKind::Refused,
            "the credentials are expired, revoked or unknown: run `engenho kubeconfig` on a member".to_owned(),
        ),
        403 => (
            FailureKind::Refused,
            format!("{message}: ask for a ClusterRole with this path in nonResourceURLs"),
        ),
        404 => (
            FailureKind::Failed,
            "the server is not engenho, or is an older version: check the kubeconfig's context".to_owned(),
        ),
        503 => (FailureKind::NoQuorum, message.to_owned()),
        _ => (FailureKind::Failed, message.to_owned()),
    };
    Ok((head.status, serde_json::to_vec(&Failure { kind, message })?.into()))
}

/// Returns whether a request concerns the whole cluster. The others use one machine's files or process, and any replica
/// may get a remote request.
fn is_cluster_wide(path: &str, body: &[u8]) -> bool {
    use wire::*;
    match path {
        STATUS | EXPLAIN | TICKETS | INVITATIONS | ACCESS | KEYS | FORMATION | ROLE | EXPEL | IMAGE_PEERS
        | BINARIES | CHAIN | ATTACHMENTS | RECEIPTS | COMPLIANCE | KUBECONFIG | UPGRADE_KUBERNETES | VOLUMES => true,
        JOIN_SECRETS => true,
        UPGRADE => matches!(
            serde_json::from_slice(body),
            Ok(UpgradeRequest::Abort | UpgradeRequest::Finalize | UpgradeRequest::ForceFinalize)
        ),
        _ => false,
    }
}

pub(crate) fn local_only() -> Failure {
    Failure {
        kind: FailureKind::Usage,
        message: "this command works only on a member's own machine: run it there, without --kubeconfig".to_owned(),
    }
}

/// Serves a request that the API server has authorized for `user`. `path` follows the prefix.
pub async fn answer(api: &dyn AdminApi, user: &str, method: &Method, path: &str, body: &[u8]) -> (StatusCode, Bytes) {
    let result = match is_cluster_wide(path, body) {
        true => caller::scope_of_api_user(user, Box::pin(server::route(method, path, body, api))).await,
        false => Err(local_only()),
    };
    result.map_or_else(
        |failure| server::encode_failure(&failure),
        |body| (StatusCode::OK, body),
    )
}
