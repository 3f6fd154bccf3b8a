//! Test server with the kubelet's streaming routes, and enough of the API for kubectl to find them.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use engenho_cri::testing::local::Local;
use engenho_cri::{Runtime, v1};
use engenho_streaming::{Command, Limits, Pod, Streams, Upgrade, UpgradeError, command, forward};
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};

pub(crate) struct Server {
    pub address: SocketAddr,
}

struct Parts {
    runtime: Arc<Local>,
    sandbox: String,
    container: String,
    limits: Limits,
}

impl Server {
    /// Starts the server with one container, which echoes its stdin.
    pub(crate) async fn start(limits: Limits) -> Self {
        let runtime = Local::new();
        let sandbox = runtime.run_pod_sandbox(v1::PodSandboxConfig::default(), "").await;
        let sandbox = sandbox.unwrap();
        let logs = tempfile::tempdir().unwrap();
        let config = v1::ContainerConfig {
            command: words(&["cat"]),
            stdin: true,
            log_path: "cat.log".into(),
            ..Default::default()
        };
        let sandbox_config = v1::PodSandboxConfig {
            log_directory: logs.path().to_str().unwrap().into(),
            ..Default::default()
        };
        let container = runtime.create_container(&sandbox, config, sandbox_config).await;
        let container = container.unwrap();
        runtime.start_container(&container).await.unwrap();
        let parts = Arc::new(Parts {
            runtime,
            sandbox,
            container,
            limits,
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            let _logs = logs;
            while let Ok((connection, _)) = listener.accept().await {
                let parts = parts.clone();
                let service = service_fn(move |request| {
                    let parts = parts.clone();
                    async move { Ok::<_, std::convert::Infallible>(parts.answer(request)) }
                });
                let served = http1::Builder::new().serve_connection(TokioIo::new(connection), service);
                tokio::spawn(served.with_upgrades());
            }
        });
        Self { address }
    }

    pub(crate) async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }
}

impl Parts {
    fn answer(&self, mut request: Request<Incoming>) -> Response<Full<Bytes>> {
        let path = request.uri().path().to_owned();
        let path = path.trim_start_matches("/api/v1/namespaces/default/pods/web");
        let query = request.uri().query().unwrap_or_default().to_owned();
        let upgrade = match path {
            "/exec" => self.command(&mut request, &query, true),
            "/attach" => self.command(&mut request, &query, false),
            "/portForward" | "/portforward" => {
                let pod = Pod {
                    sandbox: self.sandbox.clone(),
                    name: "web".to_owned(),
                    uid: "u1".to_owned(),
                };
                forward(&mut request, pod, self.runtime.clone(), self.limits)
            }
            _ => return api(request.uri().path()),
        };
        match upgrade {
            Ok(upgrade) => {
                tokio::spawn(upgrade.serving);
                upgrade.response.map(|()| Full::default())
            }
            Err(refusal) => refusal.into_response().map(Full::from),
        }
    }

    fn command(&self, request: &mut Request<Incoming>, query: &str, is_exec: bool) -> Result<Upgrade, UpgradeError> {
        // Translate the query parameters as the API server does.
        let query = [("stdin", "input"), ("stdout", "output"), ("stderr", "error")]
            .iter()
            .fold(query.replace("=true", "=1"), |query, (asked, told)| {
                query.replace(&format!("{asked}="), &format!("{told}="))
            });
        let streams = Streams::from_query(&query)?;
        let Streams {
            stdin,
            stdout,
            stderr,
            tty,
        } = streams;
        let container_id = self.container.clone();
        let wanted = if is_exec {
            let words = form_urlencoded::parse(query.as_bytes()).filter(|(name, _)| name == "command");
            Command::Exec(v1::ExecRequest {
                container_id,
                cmd: words.map(|(_, word)| word.into_owned()).collect(),
                tty,
                stdin,
                stdout,
                stderr,
            })
        } else {
            Command::Attach(v1::AttachRequest {
                container_id,
                stdin,
                tty,
                stdout,
                stderr,
            })
        };
        command(request, streams, wanted, self.runtime.clone(), self.limits)
    }
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|&word| word.to_owned()).collect()
}

/// Serves discovery and a single pod.
fn api(path: &str) -> Response<Full<Bytes>> {
    let (status, text) = match path {
        "/api" => (200, r#"{"kind":"APIVersions","versions":["v1"]}"#),
        "/apis" => (200, r#"{"kind":"APIGroupList","apiVersion":"v1","groups":[]}"#),
        "/api/v1" => (
            200,
            r#"{"kind":"APIResourceList","apiVersion":"v1","groupVersion":"v1","resources":[
                {"name":"pods","singularName":"pod","namespaced":true,"kind":"Pod","verbs":["get"]}]}"#,
        ),
        "/api/v1/namespaces/default/pods/web" => (
            200,
            r#"{"kind":"Pod","apiVersion":"v1","metadata":{"name":"web","namespace":"default","uid":"u1"},
                "spec":{"containers":[{"name":"c","image":"i","stdin":true}]},"status":{"phase":"Running"}}"#,
        ),
        _ => (
            404,
            r#"{"kind":"Status","apiVersion":"v1","status":"Failure","reason":"NotFound","code":404}"#,
        ),
    };
    let mut response = Response::new(Full::from(text));
    *response.status_mut() = StatusCode::from_u16(status).unwrap();
    let json = header::HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, json);
    response
}
