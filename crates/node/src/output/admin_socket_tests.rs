//! Round trips over the admin socket against a fake member, and the command errors that result.

#![allow(clippy::disallowed_methods)]

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use engenho_admin::access::{AccessLists, AccessReply, AccessRequest, ExpelReply, ExpelRequest};
use engenho_admin::api::{
    AdminApi, Failure, FailureKind, FullStatus, ImageEvent, ImagePeers, ImageRequest, ImageRow, KubeconfigRequest,
    RecoverReply, RoleRequest, TicketReply, TicketRequest,
};
use engenho_admin::keys::{KeysRequest, KeysStatus};
use engenho_admin::{Client, ClientError};
use engenho_admin::{SOCKET_NAME, is_answered, serve};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use parking_lot::Mutex;
use revoada_core::chain::Bundle;
use revoada_core::formation::Formation;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::output::{CommandError, example_bundle, example_status};

#[derive(Default)]
struct Fake {
    asked: Mutex<Vec<String>>,
    formation: Mutex<Formation>,
}

impl Fake {
    fn note(&self, text: String) {
        self.asked.lock().push(text);
    }
}

#[async_trait]
impl AdminApi for Fake {
    async fn attachments(&self, _: Option<String>) -> Result<engenho_tameshi::Attachments, Failure> {
        Ok(Default::default())
    }

    async fn compliance(&self) -> Result<engenho_kensa::Report, Failure> {
        Ok(engenho_kensa::Report::new(
            &Default::default(),
            String::new(),
            String::new(),
        ))
    }

    async fn status(&self) -> FullStatus {
        example_status()
    }

    async fn explain(&self, pod: &str) -> Result<serde_json::Value, Failure> {
        self.note(format!("explain {pod}"));
        Ok(serde_json::json!([]))
    }

    async fn ticket(&self, request: TicketRequest) -> Result<TicketReply, Failure> {
        let TicketRequest {
            expires_s,
            uses,
            witness,
            ..
        } = request;
        self.note(format!("ticket {expires_s} {uses} {witness}"));
        Ok(TicketReply {
            ticket: "engenho1x".into(),
            expires_ms: expires_s * 1_000,
            uses,
            raised_level: false,
        })
    }

    async fn keys(&self) -> Result<KeysStatus, Failure> {
        Ok(KeysStatus::default())
    }

    async fn change_keys(&self, _: KeysRequest) -> Result<AccessReply, Failure> {
        Ok(AccessReply::default())
    }

    fn snapshot_passphrase(&self) -> Result<String, Failure> {
        Ok(String::new())
    }

    fn access(&self) -> AccessLists {
        AccessLists::default()
    }

    async fn change_access(&self, _: AccessRequest) -> Result<AccessReply, Failure> {
        Ok(AccessReply::default())
    }

    fn formation(&self) -> Formation {
        *self.formation.lock()
    }

    async fn set_formation(&self, formation: Formation) -> Result<(), Failure> {
        *self.formation.lock() = formation;
        Ok(())
    }

    async fn role(&self, member: &str, request: RoleRequest) -> Result<(), Failure> {
        self.note(format!("{request:?} {member}"));
        match member {
            "nobody" => Err(Failure {
                kind: FailureKind::Usage,
                message: "no member is called nobody: see `engenho status`".into(),
            }),
            "slow" => Err(Failure {
                kind: FailureKind::NoQuorum,
                message: "the cluster has no quorum".into(),
            }),
            _ => Ok(()),
        }
    }

    async fn images(&self) -> Result<Vec<ImageRow>, Failure> {
        Ok(Vec::new())
    }

    fn diagnostics(&self) -> engenho_admin::api::Diagnostics {
        Default::default()
    }

    async fn binaries(&self) -> Result<Vec<engenho_admin::api::BinaryRow>, Failure> {
        Ok(Vec::new())
    }

    async fn image_peers(&self, _: &str) -> Result<ImagePeers, Failure> {
        Ok(ImagePeers::default())
    }

    fn image_work(&self, request: ImageRequest) -> BoxStream<'static, ImageEvent> {
        let last = match request {
            ImageRequest::Pull(name) => ImageEvent::Done(vec![name]),
            _ => ImageEvent::Failed(Failure {
                kind: FailureKind::Failed,
                message: "there is no such file".into(),
            }),
        };
        let progress = |bytes_done| ImageEvent::Progress { bytes: 9, bytes_done };
        stream::iter([progress(3), progress(9), last]).boxed()
    }

    async fn leave(&self) -> Result<(), Failure> {
        self.note("leave".into());
        Ok(())
    }

    async fn expel(&self, request: ExpelRequest) -> Result<ExpelReply, Failure> {
        self.note(format!("expel {} {}", request.member, request.reason));
        Err(Failure {
            kind: FailureKind::Refused,
            message: "it is the last voter".into(),
        })
    }

    fn chain(&self) -> Result<Bundle, Failure> {
        Ok(example_bundle())
    }

    async fn kubeconfig(&self, request: KubeconfigRequest) -> Result<String, Failure> {
        Ok(format!("user: {:?} {:?}\n", request.user, request.groups))
    }

    async fn snapshot(
        &self,
        request: engenho_admin::api::SnapshotRequest,
    ) -> Result<engenho_backup::Manifest, Failure> {
        Err(Failure {
            kind: FailureKind::Refused,
            message: format!("no replica for {}", request.path.display()),
        })
    }

    async fn upgrade(&self, request: engenho_admin::api::UpgradeRequest) -> Result<(), Failure> {
        self.note(format!("upgrade {request:?}"));
        Ok(())
    }

    fn recovery_plan(&self, force: bool) -> Result<RecoverReply, Failure> {
        Ok(RecoverReply {
            keep: vec!["n1".into()],
            lost: vec![format!("{force}")],
            epoch: None,
        })
    }

    async fn recover(&self, force: bool) -> Result<RecoverReply, Failure> {
        self.recovery_plan(force)
            .map(|plan| RecoverReply { epoch: Some(2), ..plan })
    }
}

struct Served {
    fake: Arc<Fake>,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

async fn start(data_dir: &Path) -> Served {
    let (fake, stop) = (Arc::new(Fake::default()), CancellationToken::new());
    let api = Arc::clone(&fake) as Arc<dyn AdminApi>;
    let task = tokio::spawn(serve(data_dir, api, stop.clone()).await.unwrap());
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
        .image_work(&pull, &mut |bytes, done| progress.push((bytes, done)))
        .await;
    assert_eq!(
        (pulled.unwrap(), progress),
        (vec!["a".to_owned()], vec![(9, 3), (9, 9)])
    );
    let refused = client
        .image_work(&ImageRequest::Import("/x".into()), &mut |_, _| {})
        .await;
    assert!(matches!(refused, Err(ClientError::Failed(_))), "{refused:?}");
    served.end().await;
}

#[tokio::test]
async fn every_request_round_trips() {
    let dir = tempfile::tempdir().unwrap();
    let served = start(dir.path()).await;
    let client = Client::connect(dir.path()).await.unwrap();

    let status = client.status().await.unwrap();
    assert_eq!(
        serde_json::to_value(&status).unwrap(),
        serde_json::to_value(example_status()).unwrap()
    );
    let request = TicketRequest {
        expires_s: 60,
        uses: 2,
        witness: true,
        node: false,
    };
    assert_eq!(client.ticket(&request).await.unwrap().expires_ms, 60_000);
    let wanted = Formation {
        voters: Some(3),
        ..Formation::default()
    };
    client.set_formation(&wanted).await.unwrap();
    assert_eq!(client.formation().await.unwrap(), wanted);
    client.role("n2", RoleRequest::Drain).await.unwrap();
    client.leave().await.unwrap();
    assert_eq!(client.chain().await.unwrap(), example_bundle());
    let request = KubeconfigRequest {
        user: Some("ana".into()),
        groups: vec!["dev".into()],
        server: None,
    };
    assert_eq!(
        client.kubeconfig(&request).await.unwrap(),
        "user: Some(\"ana\") [\"dev\"]\n"
    );
    assert_eq!(client.recovery_plan(true).await.unwrap().lost, ["true"]);
    assert_eq!(client.recover(false).await.unwrap().epoch, Some(2));

    let code = |error: ClientError| CommandError::from(error).exit_code();
    assert_eq!(code(client.role("nobody", RoleRequest::Promote).await.unwrap_err()), 2);
    assert_eq!(code(client.role("slow", RoleRequest::Demote).await.unwrap_err()), 3);
    let request = ExpelRequest {
        member: "n1".into(),
        reason: "because \"é\"".into(),
        force: false,
        disk_is_safe: false,
    };
    let refused = CommandError::from(client.expel(&request).await.unwrap_err());
    assert_eq!(
        (refused.exit_code(), refused.message.as_str()),
        (4, "it is the last voter")
    );
    let asked = served.fake.asked.lock().clone();
    assert_eq!(
        asked,
        [
            "ticket 60 2 true",
            "Drain n2",
            "leave",
            "Promote nobody",
            "Demote slow",
            "expel n1 because \"é\""
        ]
    );
    served.end().await;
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
    let error = serve(dir.path(), Arc::new(Fake::default()), CancellationToken::new())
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
            .status()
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
