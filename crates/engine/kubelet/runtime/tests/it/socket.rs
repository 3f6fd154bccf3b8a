//! Tests of the embedded runtime behind the CRI server.

use std::sync::Arc;

use engenho_cri::testing::{self, Setup, image};
use engenho_cri::{Client, InfoSubject, Runtime, v1};
use engenho_runtime::Embedded;
use engenho_streaming::CriServer;
use foundation::task;
use futures_util::{FutureExt, future};
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use crate::it::setup::{BUSYBOX, Fixture, IMAGE, Pod};

fn serve(fixture: &Fixture, runtime: Embedded) -> Client {
    let server = CriServer::bind(fixture.dir.path()).unwrap();
    task::isolated(
        "test CRI server",
        server.serve(Arc::new(runtime), CancellationToken::new()),
    )
    .spawn();
    Client::new(fixture.dir.path().join(CriServer::SOCKET_NAME).to_str().unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conformance_through_the_cri_socket() {
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let main = "localhost/socket/busybox:1";
    let archive = fixture.dir.path().join("socket.tar");
    let content = image::archive(std::path::Path::new(BUSYBOX), main, &["sleep", "1000"]).unwrap();
    std::fs::write(&archive, content).unwrap();
    fixture.images.import(&archive).await.unwrap();
    let scratch = fixture.dir.path().join("scratch");
    std::fs::create_dir(&scratch).unwrap();
    let client: Arc<dyn Runtime> = Arc::new(serve(&fixture, fixture.start().await));
    let again = Arc::clone(&client);
    let setup = Setup {
        image: main.to_owned(),
        spare_image: Some(fixture.pull_spare().await),
        scratch,
        cgroup_parent: format!("{}/socket", fixture.cgroup),
        reconnect: Box::new(move || future::ready(Arc::clone(&again)).boxed()),
        skipped: Vec::new(),
        parallel: 4,
    };
    testing::run(client, setup).await;
}

async fn info(client: &Client, subject: InfoSubject) -> Value {
    serde_json::from_str(&client.verbose_info(subject).await.unwrap()["info"]).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn truncated_ids_are_inspected_and_removed() {
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let runtime = fixture.start().await;
    let pod = Pod::new(&runtime, "inspected", fixture.dir.path()).await;
    let id = pod.start(pod.container("main", "exec sleep 1000")).await;
    let client = serve(&fixture, runtime);

    let container = info(&client, InfoSubject::Container(id[..13].to_owned())).await;
    assert_eq!(container["sandboxID"], pod.id);
    assert!(container["runtimeSpec"]["mounts"].is_array(), "{container}");
    let cgroups = std::fs::read_to_string(format!("/proc/{}/cgroup", container["pid"])).unwrap();
    assert!(cgroups.contains(container["cgroup"].as_str().unwrap()), "{cgroups}");
    let sandbox = info(&client, InfoSubject::Sandbox(pod.id[..13].to_owned())).await;
    assert_eq!(sandbox["pid"], container["pid"]);
    let filter = v1::ContainerFilter {
        pod_sandbox_id: pod.id[..13].to_owned(),
        ..Default::default()
    };
    assert_eq!(client.list_containers(Some(filter)).await.unwrap().len(), 1);
    client.remove_pod_sandbox(&pod.id[..13]).await.unwrap();
    assert!(client.list_pod_sandboxes(None).await.unwrap().is_empty());

    let spare = fixture.pull_spare().await;
    let image = fixture.images.find(&spare).unwrap().id.to_string()["sha256:".len()..][..13].to_owned();
    let inspected = info(&client, InfoSubject::Image(image.clone())).await;
    assert_eq!(inspected["imageSpec"]["config"]["Cmd"][0], "sleep");
    let spec = v1::ImageSpec {
        image,
        ..Default::default()
    };
    future::try_join_all((0..5).map(|_| client.remove_image(&spec)))
        .await
        .unwrap();
    assert!(fixture.images.find(&spare).is_none());
    let imported = v1::ImageSpec {
        image: IMAGE.to_owned(),
        ..Default::default()
    };
    let refusal = client.remove_image(&imported).await.unwrap_err().to_string();
    assert!(refusal.contains("engenho image rm"), "{refusal}");
}
