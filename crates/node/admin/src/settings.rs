//! The route of the cluster's settings. Its service belongs to the binary, which defines the settings and the bodies.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Method, StatusCode};

use crate::api::{Failure, FailureKind};
use crate::{caller, server};

/// `GET` shows the settings, and `POST` changes them or reads a stored file.
pub const PATH: &str = "/v1/settings";

/// Maximum size of a request body, which can contain files.
pub const REQUEST_BYTES_MAX: usize = 4 << 20;

/// The service behind [`PATH`]. Requests and responses are JSON.
pub trait SettingsApi: Send + Sync {
    /// Returns the settings, without the content of files.
    fn view(&self) -> BoxFuture<'_, Result<Bytes, Failure>>;

    /// Handles a request of the [`caller`](crate::caller()). `is_local` is true if it came through the member's socket.
    fn request<'a>(&'a self, body: &'a [u8], is_local: bool) -> BoxFuture<'a, Result<Bytes, Failure>>;
}

pub(crate) async fn route(
    api: &dyn SettingsApi,
    method: &Method,
    body: &[u8],
    is_local: bool,
) -> Result<Bytes, Failure> {
    match *method {
        Method::GET => api.view().await,
        Method::POST => api.request(body, is_local).await,
        _ => Err(Failure {
            kind: FailureKind::Usage,
            message: format!("{PATH} does not support {method}: use GET or POST"),
        }),
    }
}

/// Serves a request that the API server has authorized for `user`.
pub async fn answer(api: &dyn SettingsApi, user: &str, method: &Method, body: &[u8]) -> (StatusCode, Bytes) {
    match caller::scope_of_api_user(user, route(api, method, body, false)).await {
        Ok(body) => (StatusCode::OK, body),
        Err(failure) => server::encode_failure(&failure),
    }
}
