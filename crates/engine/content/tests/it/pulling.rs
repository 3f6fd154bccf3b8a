//! Image pulls: deduplication of requests, verification, and resuming after an interruption.

use std::process::{Command, Stdio};
use std::time::Duration;

use engenho_content::testing::{Faults, ImageBuilder, TestImage, TestRegistry};
use engenho_content::{ContentError, Images, ImagesOptions, Progress};
use foundation::Wait;
use tokio::sync::watch;

use crate::it::{entries, is_root, options, store, two_layers};

fn blobs_asked(registry: &TestRegistry) -> usize {
    registry
        .requests()
        .iter()
        .filter(|request| request.contains("/blobs/"))
        .count()
}

#[tokio::test]
async fn repeated_pull_downloads_blobs_once() {
    if !is_root() {
        return;
    }
    let registry = TestRegistry::start().await.unwrap();
    let name = registry.push("some/thing:1", &two_layers(100_000));
    let (dir, images) = store();
    let (progress, seen) = watch::channel(Progress::default());
    let image = images.pull(&name, None, Some(progress)).await.unwrap();
    assert_eq!(image.names.iter().collect::<Vec<_>>(), [&name]);
    assert_eq!((image.uid(), image.username()), (Some(1000), ""));
    assert!(image.size > 100_000);
    let end = *seen.borrow();
    assert_eq!((end.layers, end.layers_done, end.bytes_done), (2, 2, end.bytes));

    let config = images.config(&image).await.unwrap();
    let command = config.config().as_ref().and_then(|config| config.entrypoint().clone());
    assert_eq!(command.unwrap(), ["/bin/sh"]);
    let layers = images.layers(&image, "container").await.unwrap();
    assert_eq!(std::fs::read(layers[0].join("above")).unwrap(), b"above");
    assert_eq!(std::fs::metadata(layers[1].join("below")).unwrap().len(), 100_000);

    assert_eq!(blobs_asked(&registry), 3);
    let again = images.pull(&name, None, None).await.unwrap();
    assert_eq!((again.id.clone(), blobs_asked(&registry)), (image.id.clone(), 3));
    let by_digest = format!("{}@{}", name.strip_suffix(":1").unwrap(), image.manifest);
    assert_eq!(
        images.pull(&by_digest, None, None).await.unwrap().digests.first(),
        Some(&by_digest)
    );

    drop(images);
    let images = Images::open(options(dir.path())).unwrap();
    assert_eq!(images.find(&name).unwrap().id, image.id);
    assert_eq!(images.holders(), ["container"]);
    assert!(images.usage().bytes > 200_000);
}

#[tokio::test]
async fn concurrent_pulls_share_one_download() {
    if !is_root() {
        return;
    }
    let registry = TestRegistry::start().await.unwrap();
    let name = registry.push("thing:latest", &two_layers(500_000));
    let (_dir, images) = store();
    let pulls = (0..20).map(|_| images.pull(&name, None, None));
    let pulled = futures_util::future::join_all(pulls).await;
    assert!(pulled.iter().all(|image| image.is_ok()));
    assert_eq!(registry.requests().len(), 1 + 1 + 3, "{:?}", registry.requests());

    // An image with the same base downloads only its own layers.
    let base = ImageBuilder::new().file("base", 0o644, "base");
    let first = registry.push("first:1", &base.build());
    let base = ImageBuilder::new().file("base", 0o644, "base");
    let second = registry.push("second:1", &base.layer().file("own", 0o644, "own").build());
    let before = blobs_asked(&registry);
    let (first, second) = tokio::join!(images.pull(&first, None, None), images.pull(&second, None, None));
    assert_eq!(blobs_asked(&registry) - before, 2 + 2);
    let (first, second) = (first.unwrap(), second.unwrap());
    let first = images.layers(&first, "first").await.unwrap();
    assert_eq!(images.layers(&second, "second").await.unwrap()[1..], first);
}

#[tokio::test]
async fn moved_tag_is_pulled_again() {
    let registry = TestRegistry::start().await.unwrap();
    let (_dir, images) = store();
    let name = registry.push("thing:latest", &two_layers(10));
    let old = images.pull(&name, None, None).await.unwrap();
    registry.push("thing:latest", &two_layers(20));
    let new = images.pull(&name, None, None).await.unwrap();
    assert_ne!(old.id, new.id);
    assert_eq!(images.find(&name).unwrap().id, new.id);
    assert!(images.find(&old.id.to_string()).unwrap().names.is_empty());
}

#[tokio::test]
async fn download_resumes_after_connection_errors() {
    let registry = TestRegistry::start().await.unwrap();
    let name = registry.push("thing:latest", &two_layers(2_000_000));
    for no_ranges in [false, true] {
        registry.fail(Faults {
            cuts: 3,
            cut_bytes: 300_000,
            no_ranges,
            ..Faults::default()
        });
        let (_dir, images) = store();
        images.pull(&name, None, None).await.unwrap();
        let in_parts = registry
            .requests()
            .iter()
            .filter(|request| request.contains("bytes="))
            .count();
        assert!(in_parts > 0, "{:?}", registry.requests());
    }
    // Retries are bounded even if no attempt delivers any bytes.
    registry.fail(Faults {
        cuts: u32::MAX,
        cut_bytes: 0,
        ..Faults::default()
    });
    let (_dir, images) = store();
    let error = images.pull(&name, None, None).await.unwrap_err();
    assert!(matches!(error, ContentError::Unavailable { .. }), "{error}");
}

#[tokio::test]
async fn layer_is_unpacked_during_download_and_discarded_on_failure() {
    if !is_root() {
        return;
    }
    let registry = TestRegistry::start().await.unwrap();
    let name = registry.push("thing:latest", &two_layers(4_000_000));
    let (dir, images) = store();
    registry.fail(Faults {
        stall_bytes: Some(3_000_000),
        ..Faults::default()
    });
    let until = async |is_wanted: &dyn Fn(u64) -> bool| {
        let bytes = |work: &std::path::PathBuf| std::fs::metadata(work.join("below")).map_or(0, |file| file.len());
        let wait = Wait::new("the size of the unpacked file", Duration::from_secs(60)).every(Duration::from_millis(10));
        wait.until_true(|| is_wanted(entries(dir.path(), "work").iter().map(bytes).sum()))
            .await
            .unwrap();
    };
    tokio::select! {
        pulled = images.pull(&name, None, None) => panic!("{pulled:?}"),
        () = until(&|bytes| bytes > 2_000_000) => {}
    }
    until(&|bytes| bytes == 0).await;

    // Corrupt the partial download before the next pull resumes it.
    registry.fail(Faults::default());
    let blobs = entries(dir.path(), "partial");
    let partial = blobs.iter().max_by_key(|blob| blob.metadata().unwrap().len()).unwrap();
    let partial = std::fs::OpenOptions::new().write(true).open(partial).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&partial, &[0; 100], 1_000_000).unwrap();
    let image = images.pull(&name, None, None).await.unwrap();
    let (_other, whole) = store();
    let same = whole.pull(&name, None, None).await.unwrap();
    let (one, other) = (
        images.layers(&image, "a").await.unwrap(),
        whole.layers(&same, "a").await.unwrap(),
    );
    assert!(std::fs::read(one[1].join("below")).unwrap() == std::fs::read(other[1].join("below")).unwrap());
    assert_eq!(entries(dir.path(), "work"), [] as [std::path::PathBuf; 0]);
}

/// The child process that the next test kills.
#[tokio::test]
#[ignore = "run by the test that kills it"]
async fn pulls_until_killed() {
    let arguments = std::env::var("ENGENHO_TEST_PULL").unwrap();
    let (dir, name) = arguments.split_once(' ').unwrap();
    let images = Images::open(options(dir.as_ref())).unwrap();
    let _ = images.pull(name, None, None).await;
}

#[tokio::test]
async fn download_resumes_after_sigkill() {
    let registry = TestRegistry::start().await.unwrap();
    let name = registry.push("thing:latest", &two_layers(1_000_000));
    registry.fail(Faults {
        stall_bytes: Some(400_000),
        ..Faults::default()
    });
    let dir = tempfile::tempdir().unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "it::pulling::pulls_until_killed", "--ignored"])
        .env("ENGENHO_TEST_PULL", format!("{} {name}", dir.path().display()))
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let arrived = || {
        let partial = std::fs::read_dir(dir.path().join("partial"))
            .into_iter()
            .flatten()
            .flatten();
        partial
            .filter_map(|entry| Some(entry.metadata().ok()?.len()))
            .max()
            .unwrap_or(0)
    };
    let wait = Wait::new("the partial download", Duration::from_secs(60)).every(Duration::from_millis(10));
    wait.until_true(|| arrived() >= 400_000).await.unwrap();
    child.kill().unwrap();
    child.wait().unwrap();

    registry.fail(Faults::default());
    let images = Images::open(options(dir.path())).unwrap();
    images.pull(&name, None, None).await.unwrap();
    let requests = registry.requests();
    assert!(
        requests.iter().any(|request| request.ends_with("bytes=400000-")),
        "{requests:?}"
    );
    assert!(entries(dir.path(), "partial").is_empty());
}

#[tokio::test]
async fn digest_mismatch_fails_the_pull() {
    let registry = TestRegistry::start().await.unwrap();
    let name = registry.push("thing:latest", &two_layers(1000));
    registry.fail(Faults {
        lies: true,
        ..Faults::default()
    });
    let (dir, images) = store();
    let error = images.pull(&name, None, None).await.unwrap_err();
    assert!(matches!(error, ContentError::DigestMismatch { .. }), "{error}");
    assert!(entries(dir.path(), "partial").is_empty());
    registry.fail(Faults::default());
    images.pull(&name, None, None).await.unwrap();
}

#[tokio::test]
async fn index_resolves_to_the_host_platform() {
    let registry = TestRegistry::start().await.unwrap();
    let (_dir, images) = store();
    let foreign = |architecture: &str| {
        ImageBuilder::new()
            .file(architecture, 0o644, "")
            .architecture(architecture)
            .build()
    };
    let ours = two_layers(10);
    let index = TestImage::index(&[foreign("s390x"), ours.clone(), foreign("mips")]);
    let name = registry.push("many:latest", &index);
    let image = images.pull(&name, None, None).await.unwrap();
    assert_eq!(image.manifest, ours.manifest);
    let by_index = format!("{}@{}", name.strip_suffix(":latest").unwrap(), index.manifest);
    assert_eq!(image.digests.iter().collect::<Vec<_>>(), [&by_index]);
    images.pull(&by_index, None, None).await.unwrap();

    let others = registry.push("others:latest", &TestImage::index(&[foreign("s390x"), foreign("mips")]));
    let error = images.pull(&others, None, None).await.unwrap_err().to_string();
    assert!(error.contains("linux/mips, linux/s390x"), "{error}");
    let other = registry.push("other:latest", &foreign("s390x"));
    let error = images.pull(&other, None, None).await.unwrap_err().to_string();
    assert!(error.contains("available only for linux/s390x"), "{error}");
    let newer = ImageBuilder::new().file("newer", 0o644, "").variant("v9").build();
    let name = registry.push("newer:latest", &newer);
    images
        .pull(&name, None, None)
        .await
        .expect("a single manifest of any variant");
}

#[tokio::test]
async fn rejected_image_leaves_no_blobs() {
    let registry = TestRegistry::start().await.unwrap();
    let good = TestImage::noise(100_000, 0);
    let (mut wrong_layer, mut wrong_manifest) = (good.clone(), good.clone());
    wrong_layer.blobs.get_mut(good.largest().0).unwrap()[50_000] ^= 1;
    wrong_manifest.blobs.get_mut(&good.manifest).unwrap().push(b' ');
    let no_archive = ImageBuilder::new().raw_layer(vec![7; 2_000]).build();
    for (image, reserve_bytes, said) in [
        (&wrong_layer, 0, "digest mismatch"),
        (&wrong_manifest, 0, "digest mismatch"),
        (&no_archive, 0, "failed to unpack layer"),
        (&good, 1 << 60, "no space"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let images = Images::open(ImagesOptions {
            reserve_bytes,
            ..ImagesOptions::new(dir.path().join("store"))
        })
        .unwrap();
        registry.push("app:1", image);
        let error = images
            .pull(&format!("{}/app@{}", registry.address, image.manifest), None, None)
            .await
            .unwrap_err();
        assert!(error.to_string().contains(said), "{error}");
        TestImage::write_layout(&dir.path().join("layout"), &[(image, None)]).unwrap();
        images.import(&dir.path().join("layout")).await.unwrap_err();
        let is_gone = |digest| images.blob_path(digest).is_none() && images.partial_bytes(digest) == 0;
        assert!(image.blobs.keys().all(is_gone), "{said}");
    }
}
