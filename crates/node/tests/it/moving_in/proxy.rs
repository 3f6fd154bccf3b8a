//! A source that passes on only GET requests to a real cluster, and can replace the responses.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;

use engenho_apiserver::{Body, ServeOptions, body, serve_stream};
use engenho_harness::ApiClient;
use http::{Method, Request, Response, Uri};
use serde_json::json;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Returns the status and body that replace the cluster's response.
pub(crate) type Override = Arc<dyn Fn(&Uri) -> Option<(u16, String)> + Send + Sync>;

/// Starts the proxy, and writes its kubeconfig.
pub(crate) async fn start(cluster: ApiClient, kubeconfig: &Path, replace: Override) -> anyhow::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let server = format!("http://{}", listener.local_addr()?);
    std::fs::write(kubeconfig, super::kubeconfig(json!({"server": server}), json!({})))?;
    let service = tower::service_fn(move |request: Request<Body>| {
        assert_eq!(request.method(), Method::GET);
        let (cluster, replaced, path) = (cluster.clone(), replace(request.uri()), request.uri().to_string());
        async move {
            let (status, content) = match replaced {
                Some((status, content)) => (status, content.into()),
                None => cluster
                    .get(&path)
                    .await
                    .map(|reply| (reply.status, reply.body))
                    .unwrap(),
            };
            Ok::<_, Infallible>(Response::builder().status(status).body(body::full(content)).unwrap())
        }
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = service.clone();
            tokio::spawn(async move {
                let _ = serve_stream(stream, service, &ServeOptions::default(), CancellationToken::new()).await;
            });
        }
    });
    Ok(())
}
