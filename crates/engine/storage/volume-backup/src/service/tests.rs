use engenho_cri::v1::ExecSyncResponse;
use futures_util::FutureExt;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::task::JoinHandle;

use super::session::{Connection, receive};
use super::*;
use crate::protocol::{self, Answer, Grant, Outcome, Progress, Request, Verdict};

/// The commands that have run. The command `false` fails.
type Commands = Arc<Mutex<Vec<String>>>;

/// A member in its first epoch, whose pods have no cgroups.
struct Idle;

impl Host for Idle {
    fn epoch(&self) -> Epoch {
        Epoch::default()
    }

    fn has_old_leader(&self) -> bool {
        false
    }

    fn has_kubelet(&self) -> bool {
        true
    }

    fn freezers(&self, _: &str) -> Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    fn excuse_probes(&self, _: &str, _: Duration) {}

    fn relays(&self) -> Vec<(MemberId, String)> {
        Vec::new()
    }

    fn call_relay(&self, _: MemberId, _: Bytes, _: Duration) -> BoxFuture<'_, Result<Bytes>> {
        unreachable!("it has no relays")
    }
}

/// Returns a service with one volume, whose pod has the hooks `pre` and `thaw`.
fn service(dir: &Path, pre: &str, commands: &Commands) -> Arc<Service> {
    service_with(dir, pre, commands, &json!({}))
}

/// Like [`service`], with annotations on the PersistentVolume.
fn service_with(dir: &Path, pre: &str, commands: &Commands, annotations: &serde_json::Value) -> Arc<Service> {
    let (path, records) = (dir.join("pvc-u"), dir.join("records"));
    std::fs::create_dir_all(&path).unwrap();
    std::fs::create_dir_all(&records).unwrap();
    let record = json!({"path": path, "isDeleted": false, "claim": "shop/data"});
    std::fs::write(records.join("pvc-u.json"), record.to_string()).unwrap();
    let mut pod = json!(crate::hooks::tests::pod(json!({
        "pre.hook.backup.velero.io/command": pre,
        "post.hook.backup.velero.io/command": "thaw",
    })));
    pod["spec"]["nodeName"] = "n2".into();
    let on_node = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]}]});
    let metadata = json!({"name": "pvc-u", "annotations": annotations});
    let volume = json!({"metadata": metadata, "status": {"phase": "Bound"}, "spec": {
        "claimRef": {"namespace": "shop", "name": "data"}, "capacity": {"storage": "1Gi"},
        "accessModes": ["ReadWriteOnce"], "nodeAffinity": {"required": {"nodeSelectorTerms": [on_node]}},
    }});
    let client = engenho_client::fake::scripted(move |request| {
        let body = match request.path.rsplit('/').next() {
            Some("pvc-u") => volume.clone(),
            Some("pods") => json!({"apiVersion": "v1", "kind": "PodList", "metadata": {}, "items": [pod]}),
            Some("nodes") => json!({"apiVersion": "v1", "kind": "NodeList", "metadata": {}, "items": []}),
            _ => json!({"metadata": {"name": "n1", "labels": {"kubernetes.io/hostname": "n1"}}}),
        };
        (200, body)
    });
    let inventory = Inventory::new(&dir.join("kubelet"), &records);
    let node = BackupSetup::new(
        client.clone(),
        client,
        "c".into(),
        "n1".into(),
        inventory,
        Arc::new(Idle),
    );
    let commands = Arc::clone(commands);
    let exec: exec::Exec = Box::new(move |_, command: Vec<String>, _| {
        let exit_code = i32::from(command == ["false"]);
        commands.lock().extend(command);
        std::future::ready(Ok(ExecSyncResponse {
            exit_code,
            ..ExecSyncResponse::default()
        }))
        .boxed()
    });
    let config = BackupConfig {
        schedule: None,
        check_interval: None,
        timeout: Duration::from_secs(600),
        pause_max: Duration::from_secs(600),
        namespace_bytes_max: None,
    };
    Service::new(
        Arc::new(VolumeBackups::new(dir, config)),
        node,
        exec,
        CancellationToken::new(),
    )
}

async fn send<T: DeserializeOwned>(service: Arc<Service>, request: &Request) -> (Connection, JoinHandle<()>, T) {
    let (client, server) = UnixStream::pair().unwrap();
    let (mut client, session) = (BufReader::new(client), tokio::spawn(service.serve(server)));
    client.write_all(&protocol::encode(request).unwrap()).await.unwrap();
    let reply = receive(&mut client).await.unwrap();
    (client, session, reply)
}

async fn ask<T: DeserializeOwned>(service: &Arc<Service>, request: Request) -> T {
    let (_, _, reply) = send::<Result<T, String>>(Arc::clone(service), &request).await;
    reply.unwrap()
}

async fn begin(service: Arc<Service>) -> (Connection, JoinHandle<()>, Result<Grant, String>) {
    let begin = Request::Begin {
        claim: "shop/data".parse().unwrap(),
        is_scheduled: false,
    };
    send(service, &begin).await
}

#[tokio::test]
async fn namespace_is_busy_only_during_one_of_its_sessions() {
    let dir = tempfile::tempdir().unwrap();
    let service = service(dir.path(), "freeze", &Commands::default());
    let is_busy = async |namespace: &str| ask::<bool>(&service, Request::IsBusy(namespace.into())).await;
    let (client, session, _) = begin(Arc::clone(&service)).await;
    assert!(is_busy("shop").await && !is_busy("other").await);
    drop(client);
    session.await.unwrap();
    assert!(!is_busy("shop").await);
}

#[tokio::test]
async fn forgotten_backup_is_no_longer_the_last_or_verified() {
    let dir = tempfile::tempdir().unwrap();
    let service = service(dir.path(), "freeze", &Commands::default());
    let backup = |id: &str| LastBackup {
        id: id.into(),
        ..LastBackup::default()
    };
    service.record("pvc-u", "shop/data", Ok(backup("c"))).await;
    let proof = Verification {
        claim: "shop/data".into(),
        backup: "c".into(),
        time_ms: 1,
    };
    service.update(|state| state.verified.push(proof)).await;
    for (id, left, last) in [
        ("a", Some("b"), Some("c")),
        ("c", Some("b"), Some("b")),
        ("b", None, None),
    ] {
        let request = Request::Forgotten {
            ids: vec![id.into()],
            remaining: left.iter().map(|id| ("pvc-u".to_owned(), backup(id))).collect(),
        };
        assert_eq!(ask::<String>(&service, request).await, "n1");
        assert_eq!(saved_records(dir.path())[0].last, last.map(backup));
        assert_eq!(saved_verifications(dir.path()).is_empty(), id != "a");
        assert_eq!(
            service.with_state(|state| state.volumes["pvc-u"].needs_retry),
            id != "a"
        );
    }
}

#[tokio::test]
async fn backup_between_hooks_counts_only_if_its_volume_remains() {
    for is_deleted in [false, true] {
        let (dir, commands) = (tempfile::tempdir().unwrap(), Commands::default());
        let (mut client, _, grant) = begin(service(dir.path(), "freeze", &commands)).await;
        assert_eq!(*commands.lock(), ["freeze"], "{grant:?}");
        if is_deleted {
            std::fs::remove_dir(dir.path().join("pvc-u")).unwrap();
        }
        let outcome: Outcome = Ok(LastBackup::default());
        client.write_all(&protocol::encode(&outcome).unwrap()).await.unwrap();
        let verdict: Result<Verdict, String> = receive(&mut client).await.unwrap();
        assert_eq!(verdict.is_err(), is_deleted);
        assert_eq!(*commands.lock(), ["freeze", "thaw"]);
        assert_eq!(saved_records(dir.path())[0].last.is_none(), is_deleted);
    }
}

#[tokio::test]
async fn post_hook_runs_after_a_failed_pre_hook_or_a_killed_client() {
    for (pre, reason) in [("false", "pre hook of pod db"), ("freeze", "interrupted")] {
        let (dir, commands) = (tempfile::tempdir().unwrap(), Commands::default());
        let (client, session, _) = begin(service(dir.path(), pre, &commands)).await;
        drop(client);
        session.await.unwrap();
        assert_eq!(*commands.lock(), [pre, "thaw"]);
        assert!(saved_records(dir.path())[0].error.as_ref().unwrap().contains(reason));
    }
}

#[tokio::test]
async fn hook_that_freezes_a_local_path_volume_never_runs() {
    for pre in [
        r#"["/sbin/fsfreeze", "--freeze", "/data"]"#,
        r#"["sh", "-c", "sync;fsfreeze -f /data"]"#,
    ] {
        let (dir, commands) = (tempfile::tempdir().unwrap(), Commands::default());
        let (_, _, grant) = begin(service(dir.path(), pre, &commands)).await;
        assert!(grant.unwrap_err().contains("would freeze the host"));
        assert!(commands.lock().is_empty());
    }
}

#[tokio::test]
async fn post_hook_runs_once_after_a_crash_of_the_member() {
    let (dir, commands) = (tempfile::tempdir().unwrap(), Commands::default());
    let (_client, session, _) = begin(service(dir.path(), "freeze", &commands)).await;
    session.abort();
    session.await.unwrap_err();
    assert_eq!(*commands.lock(), ["freeze"]);
    for _ in 0..2 {
        service(dir.path(), "freeze", &commands).run_post_hooks("shop").await;
        assert_eq!(*commands.lock(), ["freeze", "thaw"]);
    }
}

#[tokio::test]
async fn newer_state_file_is_refused_and_a_damaged_one_replaced() {
    for (content, is_newer) in [(r#"{"version": 2}"#, true), ("{", false)] {
        let (dir, commands) = (tempfile::tempdir().unwrap(), Commands::default());
        let file = dir.path().join("volume-backups.json");
        std::fs::write(&file, content).unwrap();
        let (_client, _, grant) = begin(service(dir.path(), "freeze", &commands)).await;
        assert_eq!(
            grant.err().map(|reason| reason.contains("format version 2")),
            is_newer.then_some(true)
        );
        assert_eq!(std::fs::read_to_string(file).unwrap() == content, is_newer);
    }
}

#[tokio::test]
async fn volume_of_an_unfinished_import_is_left_out_of_the_schedule() {
    for (annotation, is_left_out) in [("engenho.io/import-pending", true), ("engenho.io/import-volume", false)] {
        let dir = tempfile::tempdir().unwrap();
        let service = service_with(dir.path(), "freeze", &Commands::default(), &json!({annotation: "true"}));
        let (_, bound) = service.find(&"shop/data".parse().unwrap()).await.unwrap().unwrap();
        assert_eq!(bound.opts_out, is_left_out);
    }
}

#[tokio::test]
async fn pause_is_granted_and_ended_within_a_session() {
    let dir = tempfile::tempdir().unwrap();
    let (mut client, _, _) = begin(service(dir.path(), "dump", &Commands::default())).await;
    let mut answers = Vec::new();
    for progress in [
        Progress::Pause,
        Progress::Resume,
        Progress::Done(Ok(LastBackup::default())),
    ] {
        client.write_all(&protocol::encode(&progress).unwrap()).await.unwrap();
        answers.push(receive::<Result<Answer, String>>(&mut client).await.unwrap().unwrap());
    }
    assert!(matches!(
        answers[..],
        [
            Answer::Paused(_),
            Answer::Resumed(engenho_restic::Pause::Held),
            Answer::Done(_)
        ]
    ));
}

#[tokio::test]
async fn required_pre_hook_on_another_node_prevents_the_backup() {
    let dir = tempfile::tempdir().unwrap();
    let commands = Commands::default();
    let shared = json!({"engenho.io/local-path-shared": "true"});
    let (_client, _, grant) = begin(service_with(dir.path(), "dump", &commands, &shared)).await;
    let refusal = grant.unwrap_err();
    assert!(refusal.contains("cannot run, because its node n2"), "{refusal}");
    assert!(commands.lock().is_empty());
}
