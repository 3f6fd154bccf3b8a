//! Runs the CRI conformance suite against containerd, if it is installed.

use std::path::Path;
use std::sync::Arc;

use engenho_cri::testing::containerd::{Containerd, PAUSE_IMAGE};
use engenho_cri::testing::{self, Setup, image};
use engenho_cri::{Client, Runtime, RuntimeError};
use futures_util::FutureExt;

const BUSYBOX: &str = "/bin/busybox";
const IMAGE: &str = "docker.io/test/busybox:1";
const SPARE_IMAGE: &str = "docker.io/test/spare:1";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containerd_conforms() {
    let mut containerd = match Containerd::prepare(0) {
        Ok(containerd) => containerd,
        Err(reason) => return println!("skipped: {reason}"),
    };
    if let Err(reason) = image::archive(Path::new(BUSYBOX), IMAGE, &["sh"]) {
        return println!("skipped: {reason}");
    }
    containerd.start().await;
    containerd.import(&image::archive(Path::new(BUSYBOX), PAUSE_IMAGE, &["sleep", "2147483647"]).unwrap());
    containerd.import(&image::archive(Path::new(BUSYBOX), IMAGE, &["sh"]).unwrap());
    containerd.import(&image::archive(Path::new(BUSYBOX), SPARE_IMAGE, &["true"]).unwrap());
    let client = containerd.client();
    let version = client.version().await.unwrap();
    println!("{} {}", version.runtime_name, version.runtime_version);

    let scratch = containerd.path("scratch");
    std::fs::create_dir(&scratch).unwrap();
    let socket = containerd.path("containerd.sock");
    let setup = Setup {
        image: IMAGE.into(),
        spare_image: Some(SPARE_IMAGE.into()),
        scratch,
        cgroup_parent: format!("/{}", containerd.cgroup),
        reconnect: Box::new(move || {
            let client: Arc<dyn Runtime> = Arc::new(Client::new(socket.to_str().unwrap()).unwrap());
            async move { client }.boxed()
        }),
        skipped: vec![],
        parallel: 3,
    };
    testing::run(Arc::new(client.clone()), setup).await;

    // The same client reconnects after containerd restarts.
    containerd.stop();
    assert!(matches!(client.version().await, Err(RuntimeError::Unavailable(_))));
    containerd.start().await;
    assert!(client.image_status(&image_spec()).await.unwrap().is_some());
}

fn image_spec() -> engenho_cri::v1::ImageSpec {
    engenho_cri::v1::ImageSpec {
        image: IMAGE.into(),
        ..Default::default()
    }
}
