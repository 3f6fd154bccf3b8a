//! Runs the CRI conformance suite against the embedded runtime.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use engenho_cri::Runtime;
use engenho_cri::testing::{self, Setup, image};
use futures_util::FutureExt;

use crate::it::setup::{BUSYBOX, Fixture};

const IMAGE: &str = "localhost/conformance/busybox:1";

const RESTART: &str = "kubelet_restart";

async fn run(parallel: usize, skipped: Vec<(&'static str, String)>) {
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let archive = fixture.dir.path().join("conformance.tar");
    let content = image::archive(Path::new(BUSYBOX), IMAGE, &["sleep", "1000"]).expect("an image");
    std::fs::write(&archive, content).expect("a file");
    fixture.images.import(&archive).await.expect("an image");
    let scratch = fixture.dir.path().join("scratch");
    std::fs::create_dir(&scratch).expect("a directory");
    let options = fixture.options();
    let setup = Setup {
        image: IMAGE.to_owned(),
        spare_image: Some(fixture.pull_spare().await),
        scratch,
        cgroup_parent: format!("{}/conformance", fixture.cgroup),
        reconnect: Box::new(move || {
            let options = options.clone();
            async move {
                let runtime = engenho_runtime::Embedded::start(options).await.expect("a runtime");
                Arc::new(runtime) as Arc<dyn Runtime>
            }
            .boxed()
        }),
        skipped,
        parallel,
    };
    testing::run(Arc::new(fixture.start().await), setup).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conformance() {
    run(4, vec![(RESTART, "covered by conformance_restart".to_owned())]).await;
}

/// Two runtimes must not share directories while pods are being created, so the restart check runs alone, in a child
/// process with `CRI_ONLY` set.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conformance_restart() {
    if std::env::var("CRI_ONLY").is_ok_and(|only| only == RESTART) {
        return run(1, Vec::new()).await;
    }
    let alone = Command::new(std::env::current_exe().expect("a path"))
        .args(["--exact", "it::conformance::conformance_restart", "--nocapture"])
        .env("CRI_ONLY", RESTART)
        .output()
        .expect("a process");
    let said = String::from_utf8_lossy(&alone.stdout);
    println!("{said}");
    assert!(alone.status.success(), "{}", String::from_utf8_lossy(&alone.stderr));
}
