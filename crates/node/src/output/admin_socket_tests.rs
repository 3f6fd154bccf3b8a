//! Round trips over the admin socket against a fake member, and the command errors that result.

#![allow(clippy::disallowed_methods)]

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_admin::access::{ExpelReply, ExpelRequest};
use engenho_admin::api::{
    ChangeRole, Failure, FailureKind, FullStatus, GetFormation, GetStatus, ImageEvent, ImageRequest, ImageUpdate,
    Leave, LeaveOptions, PlanRecovery, Recover, RoleRequest, SetFormation, UpgradeRequest,
};
use engenho_admin::chain::GetChain;
use engenho_admin::remote::{self, ApiUser, BodyReader};
use engenho_admin::{Call, Client, ClientError, Handlers, Router, SOCKET_NAME, call, images, is_answered, serve};
use engenho_settings::wire::{GetSettings, Reply, Request, View};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use http::Method;
use parking_lot::Mutex;
use revoada_core::chain::Bundle;
use revoada_core::formation::Formation;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::output::{CommandError, example_bundle, example_status};

#[derive(Default)]
struct Fake {
    asked: Mutex<Vec<String>>,
    formation: Mutex<Formation>,
    level_max: Mutex<u32>,
}

impl Fake {
    fn note(&self, text: String) {
        self.asked.lock().push(text);
    }

    async fn status(&self, _: GetStatus) -> Result<FullStatus, Failure> {
        let mut status = example_status();
        status.cluster.members[0].format_levels.max = *self.level_max.lock();
        Ok(status)
    }

    async fn formation(&self, _: GetFormation) -> Result<Formation, Failure> {
        Ok(*self.formation.lock())
    }

    async fn set_formation(&self, SetFormation(formation): SetFormation) -> Result<(), Failure> {
        *self.formation.lock() = formation;
        Ok(())
    }

    async fn role(&self, ChangeRole { member, request, .. }: ChangeRole) -> Result<(), Failure> {
        self.note(format!("{request:?} {member}"));
        let kind = match member.as_str() {
            "nobody" => FailureKind::Usage,
            "slow" => FailureKind::NoQuorum,
            "last" => FailureKind::Refused,
            _ => return Ok(()),
        };
        Err(Failure { kind, message: member })
    }

    fn image_work(&self, request: ImageRequest) -> BoxStream<'static, ImageUpdate> {
        let last = match request {
            ImageRequest::Pull(name) => ImageEvent::Done(vec![name]),
            _ => ImageEvent::Failed(Failure {
                kind: FailureKind::Failed,
                message: "there is no such file".into(),
            }),
        };
        let progress = |bytes_done| ImageEvent::Progress { bytes: 9, bytes_done };
        stream::iter([progress(3), progress(9), last].map(ImageUpdate::Event)).boxed()
    }

    async fn leave(&self, Leave(options): Leave) -> Result<(), Failure> {
        self.note(format!("leave {}", options.unwrap_or_default().force));
        Ok(())
    }

    async fn expel(&self, request: OlderExpel) -> Result<(), Failure> {
        self.note(format!("expel {} {}", request.member, request.reason));
        Ok(())
    }

    async fn chain(&self, _: GetChain) -> Result<Bundle, Failure> {
        Ok(example_bundle())
    }

    async fn upgrade(&self, request: UpgradeRequest) -> Result<(), Failure> {
        self.note(format!("{request:?} by {}", engenho_admin::caller()));
        Ok(())
    }

    async fn settings(&self, _: GetSettings) -> Result<View, Failure> {
        Ok(View::default())
    }

    async fn change_settings(&self, _: Request) -> Result<Reply, Failure> {
        Ok(Reply::Text(None))
    }

    fn router(self: &Arc<Self>) -> Arc<Router> {
        let mut handlers = Handlers::<Self>::default();
        handlers.add(Self::status);
        handlers.add(Self::formation);
        handlers.add(Self::set_formation);
        handlers.add(Self::role);
        handlers.add(Self::leave);
        handlers.add(Self::expel);
        handlers.add(Self::chain);
        handlers.add(Self::upgrade);
        handlers.add(Self::settings);
        handlers.add(Self::change_settings);
        handlers.add_stream(images::WORK, Self::image_work);
        let mut router = Router::default();
        router.add(Arc::clone(self), handlers);
        Arc::new(router)
    }
}

/// The request that 0.4.0 accepts.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct OlderExpel {
    member: String,
    reason: String,
}

call!(OlderExpel => (), ExpelRequest::ROUTE);

struct Served {
    fake: Arc<Fake>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

async fn start(data_dir: &Path) -> Served {
    let (fake, stop) = (Arc::new(Fake::default()), CancellationToken::new());
    let task = tokio::spawn(serve(data_dir, fake.router(), stop.clone()).await.unwrap());
    Served { fake, stop, task }
}

impl Served {
    async fn end(self) {
        self.stop.cancel();
        tokio::time::timeout(Duration::from_secs(5), self.task)
            .await
            .unwrap()
            .unwrap();
    }
}

#[tokio::test]
async fn image_requests_report_progress() {
    let dir = tempfile::tempdir().unwrap();
    let served = start(dir.path()).await;
    let client = Client::connect(dir.path()).await.unwrap();
    let mut progress = Vec::new();
    let pull = ImageRequest::Pull("a".into());
    let pulled = client
        .image_work(&pull, &mut |bytes, done| progress.push((bytes, done)), &mut Vec::new())
        .await;
    assert_eq!(
        (pulled.unwrap(), progress),
        (vec!["a".to_owned()], vec![(9, 3), (9, 9)])
    );
    let refused = client
        .image_work(&ImageRequest::Import("/x".into()), &mut |_, _| {}, &mut Vec::new())
        .await;
    assert!(matches!(refused, Err(ClientError::Failed(_))), "{refused:?}");
    served.end().await;
}

#[tokio::test]
async fn replies_and_failure_kinds_round_trip() {
    let dir = tempfile::tempdir().unwrap();
    let served = start(dir.path()).await;
    let client = Client::connect(dir.path()).await.unwrap();

    let status = client.call(&GetStatus).await.unwrap();
    assert_eq!(
        serde_json::to_value(&status).unwrap(),
        serde_json::to_value(served.fake.status(GetStatus).await.unwrap()).unwrap()
    );
    let wanted = Formation {
        voters: Some(3),
        ..Formation::default()
    };
    client.call(&SetFormation(wanted)).await.unwrap();
    assert_eq!(client.call(&GetFormation).await.unwrap(), wanted);
    assert_eq!(client.call(&GetChain).await.unwrap(), example_bundle());
    client.call(&Leave(None)).await.unwrap();
    client.call(&Leave(Some(LeaveOptions { force: true }))).await.unwrap();
    assert_eq!(*served.fake.asked.lock(), ["leave false", "leave true"]);

    for (member, exit_code) in [("nobody", 2), ("slow", 3), ("last", 4)] {
        let request = ChangeRole {
            member: member.into(),
            request: RoleRequest::Drain,
            force: false,
        };
        let error = CommandError::from(client.call(&request).await.unwrap_err());
        assert_eq!((error.exit_code(), error.message.as_str()), (exit_code, member));
    }
    served.end().await;
}

#[test]
fn wrappers_leave_the_json_of_requests_as_released() {
    fn json(request: &impl Call) -> String {
        String::from_utf8(request.encode().unwrap()).unwrap()
    }
    assert_eq!(json(&Leave(Some(LeaveOptions { force: true }))), r#"{"force":true}"#);
    assert_eq!(json(&PlanRecovery(Recover { force: false })), r#"{"force":false}"#);
    assert_eq!(json(&images::FindImagePeers("a".into())), r#""a""#);
    assert_eq!(json(&Request::TakeTurn), r#""takeTurn""#);
    assert!(matches!(Request::decode_reply(b"null"), Ok(Reply::Text(None))));
    assert!(matches!(Request::decode_reply(br#"{"revision":2}"#), Ok(Reply::Written(it)) if it.revision == 2));
}

#[tokio::test]
async fn expel_falls_back_only_for_an_older_member_and_a_safe_disk() {
    let dir = tempfile::tempdir().unwrap();
    let served = start(dir.path()).await;
    let client = Client::connect(dir.path()).await.unwrap();
    let expel = async |level_max: u32, disk_is_safe: bool| -> Result<ExpelReply, ClientError> {
        *served.fake.level_max.lock() = level_max;
        let request = ExpelRequest {
            member: "n2".into(),
            reason: "lost".into(),
            force: false,
            disk_is_safe,
        };
        client.expel(&request).await
    };
    assert!(expel(7, true).await.unwrap_err().is_usage());
    assert_eq!(CommandError::from(expel(6, false).await.unwrap_err()).exit_code(), 4);
    assert!(served.fake.asked.lock().is_empty());
    assert!(expel(6, true).await.unwrap().images_unchecked);
    assert_eq!(*served.fake.asked.lock(), ["expel n2 lost"]);
    served.end().await;
}

#[tokio::test]
async fn api_users_get_only_the_calls_within_their_reach() {
    let fake = Arc::new(Fake::default());
    let router = fake.router();
    for (method, path, body, is_cluster_admin, status) in [
        (Method::GET, "/v1/status", "", false, 200),
        (Method::POST, "/v1/leave", "null", true, 400),
        (Method::POST, "/v1/images", r#"{"pull":"a"}"#, true, 400),
        (Method::POST, "/v1/upgrade", r#"{"start":["/x"]}"#, true, 400),
        (Method::POST, "/v1/upgrade", r#""abort""#, false, 200),
        (Method::GET, "/v1/settings", "", false, 403),
        (Method::GET, "/v1/settings", "", true, 200),
        (Method::POST, "/v1/settings", r#"{"raw":{"key":"a"}}"#, false, 403),
        (Method::POST, "/v1/settings", r#"{"raw":{"key":"a"}}"#, true, 200),
        (Method::POST, "/v1/settings", r#""takeTurn""#, true, 400),
        (
            Method::POST,
            "/v1/settings",
            r#"{"adopt":{"keys":[],"dryRun":true}}"#,
            true,
            400,
        ),
    ] {
        let user = ApiUser {
            name: "ana",
            is_cluster_admin: Box::pin(std::future::ready(is_cluster_admin)),
        };
        let read_body: BodyReader<'_> = Box::new(move |_| Box::pin(std::future::ready(Ok(Bytes::from(body)))));
        let response = remote::answer(&router, user, &method, path, read_body).await;
        assert_eq!(response.status().as_u16(), status, "{method} {path} {body}");
        let text = String::from_utf8_lossy(response.body());
        assert_eq!(text.contains("own machine"), status == 400, "{text}");
    }
    assert_eq!(*fake.asked.lock(), ["Abort by API user \"ana\""]);
}

#[tokio::test]
async fn socket_is_private_and_removed_on_stop() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join(SOCKET_NAME);
    let served = start(dir.path()).await;
    let mode = std::fs::metadata(&socket).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert!(is_answered(dir.path()));
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    served.end().await;
    assert!(!socket.exists() && !is_answered(dir.path()));
}

#[tokio::test]
async fn stale_socket_is_replaced_and_a_live_one_is_not() {
    let dir = tempfile::tempdir().unwrap();
    // Dropping a listener leaves its file, as a killed process does.
    drop(std::os::unix::net::UnixListener::bind(dir.path().join(SOCKET_NAME)).unwrap());
    let served = start(dir.path()).await;
    let error = serve(dir.path(), Arc::default(), CancellationToken::new())
        .await
        .err()
        .unwrap();
    assert!(error.to_string().starts_with("another engenho answers on "), "{error}");
    assert!(Client::connect(dir.path()).await.is_ok());
    served.end().await;
}

#[tokio::test]
async fn socket_path_may_exceed_the_sun_path_limit() {
    let dir = tempfile::tempdir().unwrap();
    let deep: PathBuf = dir.path().join("a".repeat(100)).join("b".repeat(100));
    std::fs::create_dir_all(&deep).unwrap();
    let served = start(&deep).await;
    assert!(deep.join(SOCKET_NAME).exists() && is_answered(&deep));
    assert_eq!(
        Client::connect(&deep)
            .await
            .unwrap()
            .call(&GetStatus)
            .await
            .unwrap()
            .cluster
            .term,
        4
    );
    served.end().await;
    assert!(!deep.join(SOCKET_NAME).exists());
}

#[tokio::test]
async fn connection_errors_are_distinguished() {
    let dir = tempfile::tempdir().unwrap();
    let missing = Client::connect(&dir.path().join("none")).await.unwrap_err();
    assert!(matches!(missing, ClientError::NoDataDir { .. }));
    let idle = Client::connect(dir.path()).await.unwrap_err();
    assert!(matches!(idle, ClientError::NotRunning { .. }));
    drop(std::os::unix::net::UnixListener::bind(dir.path().join(SOCKET_NAME)).unwrap());
    let dead = CommandError::from(Client::connect(dir.path()).await.unwrap_err());
    assert!(dead.message.starts_with("no engenho runs with the data directory"));
    assert!(dead.hint.contains("service or `engenho up`"));
}

async fn raw(data_dir: &Path, request: &[u8]) -> String {
    let mut stream = UnixStream::connect(data_dir.join(SOCKET_NAME)).await.unwrap();
    // The server may close before it has read everything.
    let _ = stream.write_all(request).await;
    let mut answer = Vec::new();
    let read = stream.read_to_end(&mut answer);
    let _ = tokio::time::timeout(Duration::from_secs(5), read).await.unwrap();
    String::from_utf8_lossy(&answer).into_owned()
}

#[tokio::test]
async fn malformed_and_oversized_requests_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let served = start(dir.path()).await;
    let garbage = raw(dir.path(), b"\x16\x03\x01 garbage\r\n\r\n").await;
    assert!(garbage.is_empty() || garbage.starts_with("HTTP/1.1 400"), "{garbage}");
    let unknown = raw(dir.path(), b"GET /v9 HTTP/1.1\r\nHost: e\r\nConnection: close\r\n\r\n").await;
    assert!(
        unknown.starts_with("HTTP/1.1 400") && unknown.contains("does not support GET /v9"),
        "{unknown}"
    );
    let body = "x".repeat(100_000);
    let large = format!(
        "POST /v1/role HTTP/1.1\r\nHost: e\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    );
    let large = raw(dir.path(), large.as_bytes()).await;
    assert!(large.is_empty() || large.starts_with("HTTP/1.1 400"), "{large}");
    let wrong = "{\"member\":\"n1\",\"request\":\"promote\",\"more\":1}";
    let wrong = format!(
        "POST /v1/role HTTP/1.1\r\nHost: e\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{wrong}",
        wrong.len()
    );
    assert!(raw(dir.path(), wrong.as_bytes()).await.contains("unknown field"));
    assert!(served.fake.asked.lock().is_empty());
    served.end().await;
}
