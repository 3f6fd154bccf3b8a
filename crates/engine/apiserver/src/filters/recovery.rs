//! Panic recovery filter: a panic fails only its own request, with a 500.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt as _;
use http::{Response, StatusCode};

use super::Scope;
use crate::audit::AuditContext;
use crate::protocol::body::Body;
use crate::protocol::respond;
use crate::protocol::status::Status;

/// Runs the rest of the chain and catches its panic.
pub(super) async fn catch_panic(
    scope: &Scope<'_>,
    audited: Option<&Arc<AuditContext>>,
    next: impl Future<Output = Result<Response<Body>, Status>>,
) -> Result<Response<Body>, Status> {
    AssertUnwindSafe(next).catch_unwind().await.unwrap_or_else(|panic| {
        let known = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        let what = known
            .or_else(|| panic.downcast_ref::<String>().cloned())
            .unwrap_or_default();
        let info = &scope.info;
        tracing::error!(path = info.path, verb = info.verb, what, "API request handler panicked");
        if let Some(audited) = audited {
            audited.panicked(&what);
        }
        let message = "This request caused apiserver to panic. Look in the logs for details.";
        Ok(respond::text_error(StatusCode::INTERNAL_SERVER_ERROR, message))
    })
}
