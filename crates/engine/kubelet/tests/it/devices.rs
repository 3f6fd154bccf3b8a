//! A pod with a device of a plugin, from the plugin's words to what the runtime is told.

use engenho_kubelet::testing::offer_device;
use serde_json::json;

use crate::{Ground, pod, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_gets_a_device() {
    let Some(ground) = Ground::new() else { return };
    let agent = ground.start();
    let dir = ground.path("kubelet/device-plugins");
    until("plugins can make themselves known", || {
        dir.join("kubelet.sock").exists()
    })
    .await;
    let _plugin = offer_device(&dir, None).await.unwrap();
    let facts = agent.handle().facts();
    until("the node has it", || {
        let facts = facts.borrow();
        let count = facts.devices.get("example.com/gpu");
        count.is_some_and(|count| (count.capacity, count.allocatable) == (1, 1))
    })
    .await;

    let asking =
        || json!({"containers": [{"name": "web", "image": "a", "resources": {"limits": {"example.com/gpu": 1}}}]});
    ground.api.put("pods", pod("web", asking()));
    until("it runs", || ground.is_ready("web")).await;
    assert!(
        ground
            .runtime
            .calls()
            .contains(&"device /dev/null as /dev/gpu".to_owned())
    );
    ground.api.put("pods", pod("other", asking()));
    until("there is none for another pod", || ground.phase("other") == "Failed").await;
    let status = ground.api.get("pods", "default/other").unwrap()["status"].clone();
    assert_eq!(status["reason"], "UnexpectedAdmissionError");
    let message = status["message"].as_str().unwrap();
    assert!(message.contains("Requested: 1, Available: 0"), "{message}");

    ground.delete("web", 0);
    until("the first pod is gone", || {
        ground.api.get("pods", "default/web").is_none()
    })
    .await;
    ground.api.put("pods", pod("third", asking()));
    until("a third one has it", || ground.is_ready("third")).await;
    agent.stop().await;
}
