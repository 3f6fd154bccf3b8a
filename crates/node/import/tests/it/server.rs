//! An API server with Secrets and ConfigMaps, whose responses a test can replace.

use std::sync::Arc;

use bytes::Bytes;
use engenho_client::KubeContext;
use engenho_import::Reader;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpListener;

/// Returns the status and body for a path with its query, or `None` for the usual response.
type Script = Box<dyn FnMut(&str) -> Option<(u16, Value)> + Send>;

pub(crate) struct Server {
    pub directory: tempfile::TempDir,
    pub context: KubeContext,
    pub kubeconfig: String,
}

impl Server {
    pub(crate) async fn start(script: Script) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let kubeconfig = format!(
            "clusters:\n- name: c\n  cluster:\n    server: http://{}\nusers:\n- name: u\n  user:\n    token: s3cret\n\
             contexts:\n- name: old\n  context: {{cluster: c, user: u}}\ncurrent-context: old\n",
            listener.local_addr().unwrap()
        );
        let script = Arc::new(Mutex::new(script));
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            assert_eq!(request.method(), "GET", "a reader must not write");
            let (status, body) = match request.headers().get("authorization") {
                Some(token) if token == "Bearer s3cret" => {
                    script.lock()(&request.uri().to_string()).unwrap_or_else(|| (200, usual(request.uri().path())))
                }
                _ => (401, Value::Null),
            };
            let response = Response::builder().status(status).header("retry-after", "0");
            std::future::ready(response.body(Full::<Bytes>::from(body.to_string())))
        });
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()));
            }
        });
        let directory = tempfile::tempdir().unwrap();
        let context = KubeContext {
            path: directory.path().join("kubeconfig"),
            name: None,
        };
        std::fs::write(&context.path, &kubeconfig).unwrap();
        Self {
            directory,
            context,
            kubeconfig,
        }
    }

    pub(crate) async fn reader(&self) -> Reader {
        Reader::open(&self.context).await.unwrap()
    }
}

fn usual(path: &str) -> Value {
    let resource = |name, kind, verb| json!({"name": name, "kind": kind, "namespaced": true, "verbs": [verb]});
    match path {
        "/version" => json!({"gitVersion": "v1.34.1"}),
        "/apis" => json!({"groups": []}),
        "/api/v1" => json!({"resources": [
            resource("secrets", "Secret", "list"),
            resource("configmaps", "ConfigMap", "list"),
            resource("bindings", "Binding", "create"),
        ]}),
        _ => page(&["a".to_owned()], ""),
    }
}

pub(crate) fn page(names: &[String], token: &str) -> Value {
    let items = names
        .iter()
        .map(|name| json!({"metadata": {"name": name, "namespace": "default"}}));
    json!({"metadata": {"continue": token}, "items": Vec::from_iter(items)})
}

/// Asserts that a call has failed with this text, and without the token.
#[track_caller]
pub(crate) fn assert_fails<T>(result: anyhow::Result<T>, part: &str) {
    let text = format!("{:#}", result.err().expect(part));
    assert!(text.contains(part) && !text.contains("s3cret"), "{part}: {text}");
}
