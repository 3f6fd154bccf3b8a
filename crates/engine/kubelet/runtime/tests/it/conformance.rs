//! What every runtime has to do.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use engenho_cri::Runtime;
use engenho_cri::testing::{self, Setup, image};
use futures_util::FutureExt;

use crate::setup::{BUSYBOX, Ground};

const IMAGES: [&str; 2] = ["localhost/conformance/busybox:1", "localhost/conformance/spare:1"];

const RESTART: &str = "restart_of_the_agent";

async fn run(parallel: usize, without: Vec<(&'static str, String)>) {
    let Some(ground) = Ground::new().await else {
        return;
    };
    for (number, name) in IMAGES.iter().enumerate() {
        let archive = ground.dir.path().join("conformance.tar");
        let command = ["sleep", if number == 0 { "1000" } else { "1001" }];
        std::fs::write(
            &archive,
            image::archive(Path::new(BUSYBOX), name, &command).expect("an image"),
        )
        .expect("a file");
        ground.images.import(&archive).await.expect("an image");
    }
    let scratch = ground.dir.path().join("scratch");
    std::fs::create_dir(&scratch).expect("a directory");
    let options = ground.options();
    let setup = Setup {
        image: IMAGES[0].to_owned(),
        spare_image: Some(IMAGES[1].to_owned()),
        scratch,
        cgroup_parent: format!("{}/conformance", ground.cgroup),
        again: Box::new(move || {
            let options = options.clone();
            async move {
                let runtime = engenho_runtime::Embedded::start(options).await.expect("a runtime");
                Arc::new(runtime) as Arc<dyn Runtime>
            }
            .boxed()
        }),
        without,
        parallel,
    };
    testing::run(Arc::new(ground.start().await), setup).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conformance() {
    run(4, vec![(RESTART, "it has a test of its own".to_owned())]).await;
}

/// Two runtimes in the same directories are one too many while pods are being made. So this behaviour is tried alone,
/// which the suite does for a process whose environment says so.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conformance_restart() {
    if std::env::var("CRI_ONLY").is_ok_and(|only| only == RESTART) {
        return run(1, Vec::new()).await;
    }
    let alone = Command::new(std::env::current_exe().expect("a path"))
        .args(["--exact", "conformance::conformance_restart", "--nocapture"])
        .env("CRI_ONLY", RESTART)
        .output()
        .expect("a process");
    let said = String::from_utf8_lossy(&alone.stdout);
    println!("{said}");
    assert!(alone.status.success(), "{}", String::from_utf8_lossy(&alone.stderr));
}
