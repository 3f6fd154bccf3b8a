//! The admin API through the Kubernetes API: its routes are non-resource URLs under [`PREFIX`], which RBAC decides.

use bytes::Bytes;
use foundation::failure::{Failure, FailureKind};
use futures_util::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Limited};

use crate::call::RESPONSE_BYTES_MAX;
use crate::router::{Origin, local_only, usage};
use crate::{Reach, Router, caller, server};

/// The start of every route's URL path.
pub const PREFIX: &str = "/engenho";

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
    let body = Limited::new(body, RESPONSE_BYTES_MAX)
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

/// A user whom the API server has authorized for the request's URL.
pub struct ApiUser<'a> {
    /// The user's name.
    pub name: &'a str,
    /// Resolves to true if the user has every verb on every resource. It is polled only for [`Reach::ClusterAdmin`].
    pub is_cluster_admin: BoxFuture<'a, bool>,
}

/// Reads a request's body, up to a size.
pub type BodyReader<'a> = Box<dyn FnOnce(usize) -> BoxFuture<'a, Result<Bytes, String>> + Send + 'a>;

/// Serves a request of the Kubernetes API, if the user is within the call's [`Reach`]. `path` follows the prefix.
pub fn answer<'a>(
    router: &'a Router,
    user: ApiUser<'a>,
    method: &'a Method,
    path: &'a str,
    read_body: BodyReader<'a>,
) -> BoxFuture<'a, Response<Bytes>> {
    let responding = async move {
        let endpoint = router.find(method, path)?;
        let is_allowed = match endpoint.route.reach {
            Reach::Member => return Err(local_only()),
            Reach::Cluster => true,
            Reach::ClusterAdmin => user.is_cluster_admin.await,
        };
        if !is_allowed {
            return Err(Failure {
                kind: FailureKind::Refused,
                message: format!(
                    "{:?} may not use {PREFIX}{path}: ask for the ClusterRole cluster-admin",
                    user.name
                ),
            });
        }
        let body = read_body(endpoint.route.request_bytes_max).await.map_err(usage)?;
        caller::scope_of_api_user(user.name, endpoint.respond(body, Origin::Api)).await
    };
    Box::pin(async move {
        let (head, body) = server::response(responding.await).into_parts();
        let Ok(body) = body.collect().await;
        Response::from_parts(head, body.to_bytes())
    })
}
