//! The API server's handler of the admin API, for commands with `--kubeconfig` and for the console.

use std::sync::{Arc, OnceLock, Weak};

use engenho_admin::Router;
use engenho_admin::remote::{ApiUser, BodyReader, PREFIX, answer};
use engenho_apiserver::extension::{Handler, Loopback, RequestInfo};
use engenho_apiserver::{Body, Identity, Status, body};
use http::{HeaderValue, Request, Response, header};

use crate::survival::{Observer, viewer};

/// The problems of the workloads that the caller may see. RBAC lets every user read it, as it does discovery.
const WORKLOADS: &str = "/apis/status.engenho.io/workloads";

/// Passes authorized requests to the admin service, which starts after the API server.
#[derive(Default)]
pub struct RemoteAdmin(OnceLock<(Weak<Router>, Weak<Observer>)>);

impl RemoteAdmin {
    /// Supplies the handlers. Only the first call counts.
    pub fn connect(&self, router: &Arc<Router>, observer: &Arc<Observer>) {
        self.0
            .get_or_init(|| (Arc::downgrade(router), Arc::downgrade(observer)));
    }
}

async fn workloads(observer: &Observer) -> Result<Response<Body>, Status> {
    let view = observer.view().await;
    let json = view.workloads.and_then(|workloads| serde_json::to_vec(&workloads).ok());
    let json = json.ok_or_else(|| Status::unavailable(&view.report.unchecked.join("; ")))?;
    let mut response = Response::new(body::full(json));
    let content_type = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    Ok(response)
}

#[async_trait::async_trait]
impl Handler for RemoteAdmin {
    fn handles(&self, info: &RequestInfo) -> bool {
        info.path.strip_prefix(PREFIX).is_some_and(|rest| rest.starts_with('/'))
            || info.path == WORKLOADS && info.verb == "get"
    }

    async fn serve(
        &self,
        server: &Loopback,
        info: &RequestInfo,
        user: &Identity,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let (router, observer) = self
            .0
            .get()
            .and_then(|(router, observer)| router.upgrade().zip(observer.upgrade()))
            .ok_or_else(|| Status::unavailable("this member is starting or stopping"))?;
        if info.path == WORKLOADS {
            return viewer::scope(server, user, workloads(&observer)).await;
        }
        let (head, sent) = request.into_parts();
        let read_body: BodyReader<'_> = Box::new(move |bytes_max| {
            Box::pin(async move { body::read(sent, bytes_max).await.map_err(|error| error.to_string()) })
        });
        let api_user = ApiUser {
            name: &user.user,
            is_cluster_admin: Box::pin(server.is_administrator(user)),
        };
        let answering = answer(&router, api_user, &head.method, &info.path[PREFIX.len()..], read_body);
        let response = viewer::scope(server, user, answering).await;
        Ok(response.map(body::full))
    }
}
