//! Tests of image pulls through CRI.

use std::path::Path;

use engenho_content::testing::{Access, ImageBuilder, TestRegistry};
use engenho_cri::{Runtime, RuntimeError, v1};

use crate::it::setup::{BUSYBOX, Fixture, Pod};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pod_runs_an_image_from_a_private_registry() {
    let Some(fixture) = Fixture::new().await else {
        return;
    };
    let registry = TestRegistry::start().await.expect("a registry");
    registry.allow(Access::Token("someone".to_owned(), "right".to_owned()));
    let image = ImageBuilder::new().busybox(Path::new(BUSYBOX)).expect("busybox");
    let name = registry.push("private/thing:1", &image.cmd(&["sh", "-c", "exit 5"]).build());
    let runtime = fixture.start().await;
    let spec = v1::ImageSpec {
        image: name,
        ..Default::default()
    };
    let pull = |password: &str| {
        let auth = v1::AuthConfig {
            username: "someone".to_owned(),
            password: password.to_owned(),
            ..Default::default()
        };
        runtime.pull_image(spec.clone(), Some(auth), None)
    };
    let refused = pull("wrong").await;
    assert!(matches!(refused, Err(RuntimeError::Unauthorized(_))), "{refused:?}");
    let id = pull("right").await.expect("an image");

    // The kubelet refers to an image by the result of the pull.
    let pod = Pod::new(&runtime, "pulled", fixture.dir.path()).await;
    let mut config = pod.container("main", "");
    config.command = Vec::new();
    config.image = Some(v1::ImageSpec {
        image: id.clone(),
        ..Default::default()
    });
    let main = pod.start(config).await;
    let status = pod.ended(&main).await;
    assert_eq!((status.exit_code, &status.image_id), (5, &id));
    runtime.remove_image(&spec).await.expect("removed");
    assert_eq!(runtime.image_status(&spec).await, Ok(None));
}
