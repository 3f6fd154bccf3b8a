//! Device plugin allocation, from registration to the CRI container config.

use std::os::unix::net::UnixStream;

use engenho_kubelet::testing::offer_device;
use serde_json::json;

use crate::it::{Fixture, pod, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn device_is_allocated_to_one_pod_at_a_time() {
    let Some(fixture) = Fixture::new() else { return };
    let kubelet = fixture.start();
    let dir = fixture.path("kubelet/device-plugins");
    // The file exists from `bind` on, but connections are refused until `listen`.
    let accepts = || UnixStream::connect(dir.join("kubelet.sock")).is_ok();
    until("the registration socket listens", accepts).await;
    let _plugin = offer_device(&dir, None).await.unwrap();
    let facts = kubelet.handle().node_status();
    until("the node reports the device", || {
        let facts = facts.borrow();
        let count = facts.devices.get("example.com/gpu");
        count.is_some_and(|count| (count.capacity, count.allocatable) == (1, 1))
    })
    .await;

    let asking =
        || json!({"containers": [{"name": "web", "image": "a", "resources": {"limits": {"example.com/gpu": 1}}}]});
    fixture.api.put("pods", pod("web", asking()));
    until("the pod is ready", || fixture.is_ready("web")).await;
    assert!(
        fixture
            .runtime
            .calls()
            .contains(&"device /dev/null as /dev/gpu".to_owned())
    );
    fixture.api.put("pods", pod("other", asking()));
    until("the second pod is rejected", || fixture.phase("other") == "Failed").await;
    let status = fixture.api.get("pods", "default/other").unwrap()["status"].clone();
    assert_eq!(status["reason"], "UnexpectedAdmissionError");
    let message = status["message"].as_str().unwrap();
    assert!(message.contains("Requested: 1, Available: 0"), "{message}");

    fixture.delete("web", 0);
    until("the first pod is gone", || {
        fixture.api.get("pods", "default/web").is_none()
    })
    .await;
    fixture.api.put("pods", pod("third", asking()));
    until("a third pod gets the device", || fixture.is_ready("third")).await;
    kubelet.stop().await;
}
