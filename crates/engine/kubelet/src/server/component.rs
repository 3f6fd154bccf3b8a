//! The metrics port of another component of the node, such as the scheduler.

use std::sync::Arc;

use http::{Request, Response, StatusCode};

use super::response::{self, Body, RequestError};
use super::{Caller, Server};

/// Returns a component's metrics in the Prometheus text format, or the reason that the component does not work.
pub type MetricsSource = Arc<dyn Fn() -> Result<String, String> + Send + Sync>;

#[derive(Clone)]
pub(super) struct Component {
    pub metrics: MetricsSource,
    /// True if `/metrics` needs the permission for that non-resource URL.
    pub is_protected: bool,
}

impl Server {
    pub(super) async fn handle_component<B>(
        &self,
        component: &Component,
        request: Request<B>,
        caller: &Caller,
    ) -> Result<Response<Body>, RequestError> {
        let (request, _) = request.into_parts();
        let is_metrics = match request.uri.path() {
            "/metrics" => true,
            "/healthz" | "/livez" | "/readyz" => false,
            _ => return Err(RequestError::not_found("404 page not found\n")),
        };
        if let Caller::Other(certificate) = caller
            && is_metrics
            && component.is_protected
        {
            self.0.auth.check_path(&request, certificate.as_ref()).await?;
        }
        let metrics = (component.metrics)().map_err(|why| RequestError::Plain(StatusCode::SERVICE_UNAVAILABLE, why))?;
        Ok(response::text(
            StatusCode::OK,
            if is_metrics { metrics } else { "ok".to_owned() },
        ))
    }
}
