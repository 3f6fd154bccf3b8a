//! Tests of the CRI client against a runtime that is down, starting, unresponsive or sending large responses.

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::time::Duration;

use engenho_cri::v1::runtime_service_server::{RuntimeService, RuntimeServiceServer};
use engenho_cri::{Client, Runtime as _, RuntimeError, v1};
use futures_util::{Stream, StreamExt, stream};
use tokio::net::UnixListener;
use tokio::runtime::Runtime;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Status};

struct FaultyRuntime {
    events: bool,
}

type EventStream = Pin<Box<dyn Stream<Item = Result<v1::ContainerEventResponse, Status>> + Send>>;

#[tonic::async_trait]
impl RuntimeService for FaultyRuntime {
    async fn version(&self, _: Request<v1::VersionRequest>) -> Result<Response<v1::VersionResponse>, Status> {
        Ok(Response::new(v1::VersionResponse {
            runtime_name: "odd".into(),
            ..Default::default()
        }))
    }

    async fn status(&self, _: Request<v1::StatusRequest>) -> Result<Response<v1::StatusResponse>, Status> {
        Err(Status::unknown("server is not initialized yet"))
    }

    async fn stop_pod_sandbox(
        &self,
        _: Request<v1::StopPodSandboxRequest>,
    ) -> Result<Response<v1::StopPodSandboxResponse>, Status> {
        std::future::pending().await
    }

    async fn list_containers(
        &self,
        _: Request<v1::ListContainersRequest>,
    ) -> Result<Response<v1::ListContainersResponse>, Status> {
        let container = v1::Container {
            id: "x".repeat(64),
            ..Default::default()
        };
        Ok(Response::new(v1::ListContainersResponse {
            containers: vec![container; 100_000],
        }))
    }

    async fn get_container_events(&self, _: Request<v1::GetEventsRequest>) -> Result<Response<EventStream>, Status> {
        if !self.events {
            return Err(Status::unimplemented("unknown method GetContainerEvents"));
        }
        // Like Go's gRPC servers, send no response headers before the first event.
        tokio::time::sleep(Duration::from_millis(1500)).await;
        let event = v1::ContainerEventResponse {
            container_id: "first".into(),
            ..Default::default()
        };
        Ok(Response::new(stream::iter([Ok(event)]).boxed()))
    }
}

struct Server {
    socket: PathBuf,
    runtime: Runtime,
}

impl Server {
    fn start(socket: &Path, events: bool) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let _entered = runtime.enter();
        let listener = UnixListenerStream::new(UnixListener::bind(socket).unwrap());
        let service = RuntimeServiceServer::new(FaultyRuntime { events });
        runtime.spawn(
            tonic::transport::Server::builder()
                .add_service(service)
                .serve_with_incoming(listener),
        );
        Self {
            socket: socket.into(),
            runtime,
        }
    }

    /// Drops all connections, as if the server were killed.
    async fn stop(self) {
        let Self { socket, runtime } = self;
        tokio::task::spawn_blocking(move || runtime.shutdown_timeout(Duration::from_secs(10)))
            .await
            .unwrap();
        std::fs::remove_file(socket).unwrap();
    }
}

#[tokio::test]
async fn client_reconnects_after_runtime_restart() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("cri.sock");
    let client = Client::new(&format!("unix://{}", socket.display())).unwrap();
    let away = |error: RuntimeError| {
        assert!(
            matches!(&error, RuntimeError::Unavailable(text) if text.contains("cri.sock")),
            "{error:?}"
        );
    };
    away(client.version().await.unwrap_err());
    for _ in 0..2 {
        let server = Server::start(&socket, false);
        assert_eq!(client.version().await.unwrap().runtime_name, "odd");
        server.stop().await;
        away(client.version().await.unwrap_err());
    }
}

#[tokio::test]
async fn client_handles_slow_large_and_unimplemented_calls() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("cri.sock");
    let server = Server::start(&socket, false);
    let client = Client::new(socket.to_str().unwrap()).unwrap();
    assert!(
        matches!(client.status().await, Err(RuntimeError::Unavailable(_))),
        "a starting runtime is unavailable"
    );
    assert_eq!(client.list_containers(None).await.unwrap().len(), 100_000);
    assert!(matches!(
        client.pod_sandbox_stats(None).await,
        Err(RuntimeError::Unimplemented(_))
    ));
    assert!(client.events().await.unwrap().is_none());
    let hasty = client.with_timeout(Duration::from_millis(200));
    let late = hasty.stop_pod_sandbox("a").await;
    assert!(
        matches!(&late, Err(RuntimeError::Timeout(text)) if text.contains("StopPodSandbox")),
        "{late:?}"
    );
    server.stop().await;
}

#[tokio::test]
async fn event_stream_waits_for_a_late_first_event() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("cri.sock");
    let server = Server::start(&socket, true);
    let client = Client::new(socket.to_str().unwrap()).unwrap();
    let mut events = client.events().await.unwrap().expect("events");
    assert_eq!(events.next().await.unwrap().unwrap().container_id, "first");
    assert!(events.next().await.is_none());
    server.stop().await;
}

#[tokio::test]
async fn non_unix_endpoint_is_rejected() {
    let error = Client::new("tcp://127.0.0.1:1234").unwrap_err();
    assert!(error.to_string().contains("tcp://127.0.0.1:1234"), "{error}");
}
