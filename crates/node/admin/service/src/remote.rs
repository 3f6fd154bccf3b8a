//! The API server's handler of the admin API, for commands with `--kubeconfig` and for the console.

use std::sync::{Arc, OnceLock, Weak};

use engenho_admin::api::AdminApi;
use engenho_admin::remote::{PREFIX, REQUEST_BYTES_MAX, answer};
use engenho_apiserver::extension::{Handler, Loopback, RequestInfo};
use engenho_apiserver::{Body, Identity, Status, body};
use http::{Request, Response, header};

/// Passes authorized requests to the admin service, which starts after the API server.
#[derive(Default)]
pub struct RemoteAdmin(OnceLock<Weak<dyn AdminApi>>);

impl RemoteAdmin {
    /// Supplies the service. Only the first call counts.
    pub fn connect(&self, service: &Arc<dyn AdminApi>) {
        self.0.get_or_init(|| Arc::downgrade(service));
    }
}

#[async_trait::async_trait]
impl Handler for RemoteAdmin {
    fn handles(&self, info: &RequestInfo) -> bool {
        info.path.strip_prefix(PREFIX).is_some_and(|rest| rest.starts_with('/'))
    }

    async fn serve(
        &self,
        _: &Loopback,
        info: &RequestInfo,
        user: &Identity,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let service = self
            .0
            .get()
            .and_then(Weak::upgrade)
            .ok_or_else(|| Status::unavailable("this member is starting or stopping"))?;
        let (head, sent) = request.into_parts();
        let sent = body::read(sent, REQUEST_BYTES_MAX)
            .await
            .map_err(|error| Status::bad_request(error.to_string()))?;
        let (status, json) = answer(&*service, &user.user, &head.method, &info.path[PREFIX.len()..], &sent).await;
        let response = Response::builder()
            .status(status)
            .header(header::CONTENT_TYPE, "application/json");
        response.body(body::full(json)).map_err(Status::internal)
    }
}
