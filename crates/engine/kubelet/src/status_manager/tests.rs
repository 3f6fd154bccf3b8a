use std::collections::BTreeSet;
use std::convert::Infallible;

use bytes::Bytes;
use foundation::Wait;
use http::{Method, Request, Response, StatusCode};
use serde_json::{Value, json};

use super::*;

/// A fake API server that records writes, fails the first `refused` requests, and never responds for `silent` pods.
#[derive(Default)]
struct Server {
    refused: Mutex<u32>,
    silent: BTreeSet<String>,
    written: Mutex<Vec<String>>,
}

impl Server {
    async fn answer(&self, request: Request<Bytes>) -> Response<String> {
        // No real response is ready at once.
        tokio::task::yield_now().await;
        let (parts, sent) = request.into_parts();
        let sent: Value = serde_json::from_slice(&sent).unwrap_or_default();
        let name = parts.uri.path().split('/').nth(6).unwrap().to_owned();
        if self.silent.contains(&name) {
            std::future::pending::<()>().await;
        }
        let is_refused = {
            let mut refused = self.refused.lock();
            let left = *refused;
            *refused = left.saturating_sub(1);
            left > 0
        };
        let (code, answer) = if is_refused {
            let failure = json!({"kind": "Status", "status": "Failure", "code": 503, "message": "away", "reason": ""});
            (StatusCode::SERVICE_UNAVAILABLE, failure)
        } else {
            let phase = sent["status"]["phase"].as_str().unwrap_or_default();
            let what = if parts.method == Method::DELETE {
                "deleted"
            } else {
                phase
            };
            self.written.lock().push(format!("{name} {what}"));
            let metadata = json!({"name": name, "namespace": "n", "resourceVersion": "7"});
            (
                StatusCode::OK,
                json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata}),
            )
        };
        let mut response = Response::new(answer.to_string());
        *response.status_mut() = code;
        response
    }
}

fn statuses(server: Server) -> (Arc<Server>, Arc<StatusManager>) {
    let server = Arc::new(server);
    let own = server.clone();
    let client = engenho_client::Client::new(move |request| {
        let server = own.clone();
        async move { Ok::<_, Infallible>(server.answer(request).await) }
    });
    (server, Arc::new(StatusManager::new(client, Arc::default())))
}

fn pod(name: &str, version: &str, phase: &str) -> Arc<Pod> {
    let metadata = json!({"name": name, "namespace": "n", "uid": name, "resourceVersion": version});
    let pod = json!({"metadata": metadata, "status": {"phase": phase}});
    Arc::new(serde_json::from_value(pod).unwrap())
}

fn phase(phase: &str) -> PodStatus {
    PodStatus {
        phase: Some(phase.to_owned()),
        ..PodStatus::default()
    }
}

async fn settled(statuses: &StatusManager, is_so: impl Fn(&StatusManager) -> bool) {
    let wait = Wait::new("the status writes", Duration::from_secs(30)).every(Duration::from_millis(5));
    wait.until_true(|| is_so(statuses)).await.unwrap();
}

#[tokio::test]
async fn hanging_write_does_not_block_other_pods() {
    let (server, statuses) = statuses(Server {
        silent: ["slow".to_owned()].into(),
        refused: Mutex::new(1),
        ..Server::default()
    });
    let stop = CancellationToken::new();
    let running = {
        let (statuses, stop) = (statuses.clone(), stop.clone());
        tokio::spawn(async move { statuses.run(stop).await })
    };
    statuses.set(&pod("slow", "1", "Pending"), phase("Running"));
    let quick = pod("quick", "1", "Pending");
    statuses.set(&quick, phase("Running"));
    settled(&statuses, |statuses| !statuses.waiting.lock().contains_key("quick")).await;
    // The final status is written before the deletion.
    statuses.set(&quick, phase("Failed"));
    statuses.delete(&quick);
    settled(&statuses, |statuses| !statuses.waiting.lock().contains_key("quick")).await;
    assert_eq!(
        *server.written.lock(),
        ["quick Running", "quick Failed", "quick deleted"]
    );
    assert!(!statuses.is_idle());
    statuses.forget("slow");
    assert!(statuses.is_idle());
    stop.cancel();
    running.await.unwrap();
}

#[tokio::test]
async fn status_is_rewritten_only_after_a_newer_conflicting_write() {
    let (_, statuses) = statuses(Server::default());
    let (own, running) = (pod("a", "1", "Pending"), phase("Running"));
    statuses.versions.lock().insert("a".to_owned(), 5);
    // This object is older than the last write.
    statuses.compare(&own, &pod("a", "4", "Pending"), &running);
    assert!(statuses.is_idle());
    statuses.compare(&own, &pod("a", "5", "Running"), &running);
    assert!(statuses.is_idle());
    statuses.compare(&own, &pod("a", "6", "Pending"), &running);
    assert!(!statuses.is_idle());
}

#[test]
fn container_creating_status_is_not_urgent() {
    let status = |phase: &str, state: Value| -> PodStatus {
        let one = json!({"name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": 0, "state": state});
        serde_json::from_value(json!({"phase": phase, "containerStatuses": [one]})).unwrap()
    };
    let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
    assert!(!is_urgent(&status("Pending", waiting("ContainerCreating"))));
    assert!(is_urgent(&status("Pending", waiting("ErrImagePull"))));
    assert!(is_urgent(&status("Running", json!({"running": {}}))));
}

#[test]
fn status_of_an_earlier_container_differs() {
    let status = |id: &str, restart_count| PodStatus {
        container_statuses: Some(vec![ContainerStatus {
            container_id: Some(id.to_owned()),
            restart_count,
            ..ContainerStatus::default()
        }]),
        ..phase("Running")
    };
    assert!(!differs(&status("a", 0), &status("a", 0)));
    assert!(differs(&status("a", 0), &status("b", 0)));
    assert!(differs(&status("a", 0), &status("a", 1)));
}
