//! The API server's handler of the admin API, for commands with `--kubeconfig` and for the console.

use std::sync::{Arc, OnceLock, Weak};

use engenho_admin::Router;
use engenho_admin::remote::{ApiUser, BodyReader, PREFIX, answer};
use engenho_apiserver::extension::{Handler, Loopback, RequestInfo};
use engenho_apiserver::{Body, Identity, Status, body};
use http::{Request, Response};

/// Passes authorized requests to the admin service, which starts after the API server.
#[derive(Default)]
pub struct RemoteAdmin(OnceLock<Weak<Router>>);

impl RemoteAdmin {
    /// Supplies the handlers. Only the first call counts.
    pub fn connect(&self, router: &Arc<Router>) {
        self.0.get_or_init(|| Arc::downgrade(router));
    }
}

#[async_trait::async_trait]
impl Handler for RemoteAdmin {
    fn handles(&self, info: &RequestInfo) -> bool {
        info.path.strip_prefix(PREFIX).is_some_and(|rest| rest.starts_with('/'))
    }

    async fn serve(
        &self,
        server: &Loopback,
        info: &RequestInfo,
        user: &Identity,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let router = self
            .0
            .get()
            .and_then(Weak::upgrade)
            .ok_or_else(|| Status::unavailable("this member is starting or stopping"))?;
        let (head, sent) = request.into_parts();
        let read_body: BodyReader<'_> = Box::new(move |bytes_max| {
            Box::pin(async move { body::read(sent, bytes_max).await.map_err(|error| error.to_string()) })
        });
        let user = ApiUser {
            name: &user.user,
            is_cluster_admin: Box::pin(server.is_administrator(user)),
        };
        let response = answer(&router, user, &head.method, &info.path[PREFIX.len()..], read_body).await;
        Ok(response.map(body::full))
    }
}
