//! Image import and export.

use std::path::Path;

use engenho_content::testing::{ImageBuilder, TestImage};
use engenho_content::{ContentError, Images};

use crate::it::{entries, is_root, store, two_layers};

async fn names(images: &Images, path: &Path) -> Vec<String> {
    let imported = images.import(path).await.unwrap();
    let mut names: Vec<String> = imported.iter().flat_map(|image| image.names.iter().cloned()).collect();
    names.sort();
    names
}

#[tokio::test]
async fn import_of_a_stored_image_returns_its_new_name_and_keeps_the_old_one() {
    if !is_root() {
        return;
    }
    let (files, (_dir, images), image) = (tempfile::tempdir().unwrap(), store(), two_layers(10));
    for (file, name) in [("first.tar", "example.com/a:1"), ("second.tar", "example.com/a:2")] {
        let path = files.path().join(file);
        image.write_docker_archive(&path, &[name]).unwrap();
        assert_eq!(names(&images, &path).await, [name]);
    }
    assert_eq!(images.find("example.com/a:1").unwrap().names.len(), 2);
}

#[tokio::test]
async fn archives_and_layouts_are_imported_and_exported() {
    if !is_root() {
        return;
    }
    let files = tempfile::tempdir().unwrap();
    let (dir, images) = store();
    let image = two_layers(100_000);

    let saved = files.path().join("saved.tar");
    image
        .write_docker_archive(&saved, &["thing:1", "example.com/other:2"])
        .unwrap();
    assert_eq!(
        names(&images, &saved).await,
        ["docker.io/library/thing:1", "example.com/other:2"]
    );
    assert_eq!(images.list().len(), 1);
    let found = images.find("thing:1").unwrap();
    assert_eq!(images.layers(&found, "container").await.unwrap().len(), 2);

    // A layout with several images: one untagged, and one for another platform.
    let layout = files.path().join("layout");
    let (second, third) = (two_layers(20), two_layers(30));
    let foreign = ImageBuilder::new().file("x", 0o644, "").architecture("s390x").build();
    let index = TestImage::index(&[foreign.clone(), third.clone()]);
    let all = [
        (&second, Some("second:latest")),
        (&foreign, Some("foreign:latest")),
        (&index, None),
    ];
    TestImage::write_layout(&layout, &all).unwrap();
    assert_eq!(names(&images, &layout).await, ["docker.io/library/second:latest"]);
    assert_eq!(images.list().len(), 3);
    assert!(images.find(&third.manifest.to_string()).unwrap().names.is_empty());

    let exported = files.path().join("exported.tar");
    images.export("thing:1", &exported).await.unwrap();
    let (_other, others) = store();
    assert_eq!(
        names(&others, &exported).await,
        ["docker.io/library/thing:1", "example.com/other:2"]
    );
    assert_eq!(others.list()[0].id, found.id);

    assert!(entries(dir.path(), "work").is_empty());
    assert!(matches!(
        images.export("nothing", &exported).await,
        Err(ContentError::NotPresent(_))
    ));
}

#[tokio::test]
async fn gzip_archive_is_imported() {
    let files = tempfile::tempdir().unwrap();
    let (plain, packed) = (files.path().join("plain.tar"), files.path().join("packed.tar.gz"));
    two_layers(10).write_docker_archive(&plain, &["thing:1"]).unwrap();
    let mut encoder =
        flate2::write::GzEncoder::new(std::fs::File::create(&packed).unwrap(), flate2::Compression::fast());
    std::io::copy(&mut std::fs::File::open(&plain).unwrap(), &mut encoder).unwrap();
    encoder.finish().unwrap();
    let (_dir, images) = store();
    assert_eq!(names(&images, &packed).await, ["docker.io/library/thing:1"]);
}

#[tokio::test]
async fn failed_import_reports_the_cause_and_leaves_no_files() {
    let files = tempfile::tempdir().unwrap();
    let (dir, images) = store();
    let text = files.path().join("text");
    std::fs::write(&text, "this is no archive at all".repeat(100)).unwrap();
    let empty = files.path().join("empty");
    std::fs::create_dir(&empty).unwrap();
    let torn = files.path().join("torn.tar");
    two_layers(100_000).write_docker_archive(&torn, &["thing:1"]).unwrap();
    std::fs::OpenOptions::new()
        .write(true)
        .open(&torn)
        .unwrap()
        .set_len(60_000)
        .unwrap();
    let damaged = files.path().join("damaged");
    let image = two_layers(10);
    TestImage::write_layout(&damaged, &[(&image, Some("thing:1"))]).unwrap();
    let layer = image
        .blobs
        .keys()
        .find(|digest| image.blobs[*digest].starts_with(&[0x1f, 0x8b]))
        .unwrap();
    std::fs::write(damaged.join("blobs/sha256").join(layer.hex()), "x").unwrap();
    for (path, reason) in [
        (&text, "failed to import"),
        (&empty, "neither"),
        (&torn, "ends in the middle"),
        (&damaged, "digest mismatch"),
        (&files.path().join("missing"), "No such file"),
    ] {
        let error = images.import(path).await.unwrap_err().to_string();
        assert!(error.contains(reason), "{path:?}: {error}");
    }
    assert!(images.list().is_empty());
    assert!(entries(dir.path(), "work").is_empty() && entries(dir.path(), "layers").is_empty());
}
