//! Conformance checks of the image service.

use super::Case;
use crate::v1;

pub(super) async fn images(case: Case) {
    let runtime = &case.runtime;
    let spec = |image: &str| v1::ImageSpec {
        image: image.into(),
        ..Default::default()
    };
    let by_name = runtime
        .image_status(&spec(&case.setup.image))
        .await
        .unwrap()
        .expect("the image of the tests");
    assert!(
        by_name.size > 0 && by_name.repo_tags.contains(&case.setup.image),
        "{by_name:?}"
    );
    let by_id = runtime
        .image_status(&spec(&by_name.id))
        .await
        .unwrap()
        .expect("the image by its id");
    assert_eq!(by_id.id, by_name.id);
    assert!(
        runtime
            .list_images()
            .await
            .unwrap()
            .iter()
            .any(|image| image.id == by_name.id)
    );

    let missing = spec("localhost/no/such:image");
    assert_eq!(runtime.image_status(&missing).await.unwrap(), None);
    runtime.remove_image(&missing).await.unwrap();
    // Nothing listens on port 1.
    assert!(
        runtime
            .pull_image(spec("127.0.0.1:1/no/such:image"), None, None)
            .await
            .is_err()
    );
    let pod = case.pod().await;
    let mut config = pod.config("main", "true");
    config.image = Some(missing);
    assert!(pod.create(config).await.is_err());

    let usage = runtime.image_fs_info().await.unwrap().image_filesystems;
    let [filesystem, ..] = &usage[..] else {
        panic!("no image filesystem")
    };
    assert!(
        filesystem.fs_id.as_ref().is_some_and(|id| !id.mountpoint.is_empty()),
        "{filesystem:?}"
    );
}

pub(super) async fn image_removal(case: Case) {
    let Some(spare) = &case.setup.spare_image else {
        println!("image_removal: there is no image to remove");
        return;
    };
    let spec = v1::ImageSpec {
        image: spare.clone(),
        ..Default::default()
    };
    assert!(case.runtime.image_status(&spec).await.unwrap().is_some());
    for _ in 0..2 {
        case.runtime.remove_image(&spec).await.unwrap();
    }
    assert_eq!(case.runtime.image_status(&spec).await.unwrap(), None);
}
