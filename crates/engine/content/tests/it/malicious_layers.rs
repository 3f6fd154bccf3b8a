//! Malicious layers: path traversal, resource exhaustion, forged diff IDs and device nodes.

use std::io;
use std::os::unix::fs::MetadataExt as _;

use engenho_content::testing::{ImageBuilder, TestImage};
use engenho_content::{Images, ImagesOptions};
use tar::{Builder, EntryType, Header};

use crate::it::{entries, is_root, options, store};

fn member(kind: EntryType, path: &str) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_size(0);
    // Write the path directly, because `set_path` rejects such paths.
    header.as_mut_bytes()[..path.len()].copy_from_slice(path.as_bytes());
    header.set_cksum();
    header
}

fn link(kind: EntryType, path: &str, target: &str) -> Header {
    let mut header = member(kind, path);
    header.set_link_name_literal(target).unwrap();
    header.set_cksum();
    header
}

fn archive(members: &[Header]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    for member in members {
        builder.append(member, io::empty()).unwrap();
    }
    builder.into_inner().unwrap()
}

/// Imports an image with this layer into a store with low limits, and returns the error, if any.
async fn import(layer: Vec<u8>) -> (tempfile::TempDir, Images, Option<String>) {
    let dir = tempfile::tempdir().unwrap();
    let options = ImagesOptions {
        layer_bytes_max: 8 << 20,
        layer_files_max: 100,
        ..options(&dir.path().join("store"))
    };
    let images = Images::open(options).unwrap();
    let layout = dir.path().join("layout");
    let image = ImageBuilder::new().raw_layer(layer).build();
    TestImage::write_layout(&layout, &[(&image, Some("hostile:1"))]).unwrap();
    let error = images.import(&layout).await.err().map(|error| error.to_string());
    (dir, images, error)
}

#[tokio::test]
async fn entries_are_confined_to_the_layer_directory() {
    if !is_root() {
        return;
    }
    let outside = tempfile::tempdir().unwrap();
    let target = outside.path().to_str().unwrap();
    let members = [
        member(EntryType::Directory, target),
        link(EntryType::Symlink, "out", target),
        member(EntryType::Regular, "out/file"),
        link(EntryType::Symlink, "unused", "../../../../../.."),
        link(EntryType::Symlink, "a/up", ".."),
        member(EntryType::Regular, "a/up/top"),
        link(EntryType::Link, "a/same", "a/up/top"),
        member(EntryType::Regular, "/absolute"),
        member(EntryType::Regular, "a/./b/../c"),
        link(EntryType::Symlink, "missing", "not/there"),
        member(EntryType::Regular, "missing/file"),
        link(EntryType::Symlink, "replaced", target),
        member(EntryType::Directory, "replaced"),
        member(EntryType::Regular, "replaced/file"),
    ];
    let (_dir, images, error) = import(archive(&members)).await;
    assert_eq!(error, None);
    assert!(
        std::fs::read_dir(outside.path()).unwrap().next().is_none(),
        "a file was written outside the layer"
    );
    let layer = &images.layers(&images.find("hostile:1").unwrap(), "x").await.unwrap()[0];
    for path in [
        &format!("{}/file", &target[1..]),
        "top",
        "a/same",
        "absolute",
        "a/c",
        "not/there/file",
        "replaced/file",
    ] {
        assert!(layer.join(path).symlink_metadata().is_ok(), "{path}");
    }
}

#[tokio::test]
async fn symlink_to_lower_layer_directory_is_allowed_unless_whited_out() {
    if !is_root() {
        return;
    }
    for (first, is_taken) in [("other", true), (".wh.run", false)] {
        let (dir, images) = store();
        let above = archive(&[
            member(EntryType::Regular, first),
            link(EntryType::Symlink, "var/run", "/run"),
            member(EntryType::Regular, "var/run/app/pid"),
        ]);
        let image = ImageBuilder::new().folder("run", 0o755).layer().raw_layer(above);
        let layout = dir.path().join("layout");
        TestImage::write_layout(&layout, &[(&image.build(), None)]).unwrap();
        match images.import(&layout).await {
            Ok(taken) if is_taken => {
                let layers = images.layers(&taken[0], "x").await.unwrap();
                assert!(layers.iter().any(|layer| layer.join("run/app/pid").exists()));
            }
            Err(error) if !is_taken => assert!(error.to_string().contains("escapes the image root"), "{error}"),
            other => panic!("after {first}: {other:?}"),
        }
    }
}

#[tokio::test]
async fn malicious_layers_are_rejected_and_leave_no_files() {
    if !is_root() {
        return;
    }
    let many: Vec<Header> = (0..101).map(|at| member(EntryType::Regular, &at.to_string())).collect();
    let deep = "d/".repeat(48);
    // Each symlink makes the next directory deeper than a single path could.
    let mut deeper = Vec::new();
    for level in 0..20 {
        let above = if level == 0 {
            String::new()
        } else {
            format!("l{}/", level - 1)
        };
        deeper.push(member(EntryType::Directory, &format!("{above}{}", &deep[..60])));
        deeper.push(link(
            EntryType::Symlink,
            &format!("l{level}"),
            &format!("{above}{}", &deep[..60]),
        ));
    }
    let mut torn = Builder::new(Vec::new());
    torn.append_data(&mut member(EntryType::Regular, "x"), "x", io::empty())
        .unwrap();
    let mut file = member(EntryType::Regular, "file");
    file.set_size(100_000);
    torn.append_data(&mut file, "file", &vec![1; 100_000][..]).unwrap();
    let torn = torn.into_inner().unwrap()[..50_000].to_vec();
    let by_links = |links: &[(&str, &str)], last: Header| {
        let links = links
            .iter()
            .map(|(path, target)| link(EntryType::Symlink, path, target));
        archive(&links.chain([last]).collect::<Vec<_>>())
    };
    let evil = || member(EntryType::Regular, "l/evil");
    for (layer, reason) in [
        (by_links(&[("l", "/tmp")], evil()), r#"link "l" to "/tmp""#),
        (by_links(&[("l", "../..")], evil()), r#"link "l" to "../..""#),
        (by_links(&[("l", "m/.."), ("m", ".")], evil()), r#"link "l" to "m/..""#),
        (by_links(&[("l", "m"), ("m", "/etc")], evil()), r#"link "m" to "/etc""#),
        (by_links(&[("l", "l")], evil()), "levels of symbolic links"),
        (
            by_links(&[("l", "/etc")], link(EntryType::Link, "passwd", "l/passwd")),
            r#"link "l" to "/etc""#,
        ),
        (
            archive(&[member(EntryType::Regular, "../evil")]),
            "escapes the image root",
        ),
        (
            archive(&[member(EntryType::Regular, "a/../../evil")]),
            "escapes the image root",
        ),
        (
            archive(&[link(EntryType::Link, "passwd", "/etc/passwd")]),
            "not in this layer",
        ),
        (
            archive(&[link(EntryType::Link, "passwd", "../../etc/passwd")]),
            "outside",
        ),
        (archive(&[member(EntryType::Regular, ".wh...")]), "invalid whiteout"),
        (archive(&[member(EntryType::new(b'V'), "volume")]), "unknown type"),
        (archive(&many), "more than 100 files"),
        (archive(&deeper), "more than 256 directories"),
        (vec![0x55; 4096], "cksum"),
        (torn, "ends in the middle"),
        ([archive(&many[..1]), vec![0; 9 << 20]].concat(), "unpacks to more"),
    ] {
        let (dir, images, error) = import(layer).await;
        let error = error.unwrap_or_default();
        assert!(error.contains(reason), "{reason}: {error}");
        let store = dir.path().join("store");
        assert!(
            entries(&store, "work").is_empty() && entries(&store, "layers").is_empty(),
            "{reason}"
        );
        assert!(images.list().is_empty());
    }
}

#[tokio::test]
async fn layer_with_forged_diff_id_is_rejected() {
    // The manifest has the forged layer, but the config claims the honest layer's diff ID.
    let honest = ImageBuilder::new().file("file", 0o644, "honest").build();
    let forged = ImageBuilder::new().file("file", 0o644, "forged").build();
    let text = |image: &TestImage, part: &str| -> serde_json::Value {
        let documents = image
            .blobs
            .values()
            .filter_map(|blob| serde_json::from_slice::<serde_json::Value>(blob).ok());
        documents
            .into_iter()
            .find(|document| document.get(part).is_some())
            .unwrap()
    };
    let config = text(&honest, "rootfs").to_string().into_bytes();
    let mut manifest = text(&forged, "layers");
    manifest["config"]["digest"] = serde_json::json!(engenho_content::Digest::of(&config));
    manifest["config"]["size"] = config.len().into();
    let manifest = manifest.to_string().into_bytes();
    let mut image = forged.clone();
    image.manifest = engenho_content::Digest::of(&manifest);
    image.blobs.insert(image.manifest.clone(), manifest);
    image.blobs.insert(engenho_content::Digest::of(&config), config);

    let dir = tempfile::tempdir().unwrap();
    let images = Images::open(options(&dir.path().join("store"))).unwrap();
    TestImage::write_layout(&dir.path().join("layout"), &[(&image, Some("forged:1"))]).unwrap();
    let error = images.import(&dir.path().join("layout")).await.unwrap_err().to_string();
    assert!(error.contains("diff ID mismatch"), "{error}");
}

#[tokio::test]
async fn device_nodes_are_rejected_or_skipped() {
    if !is_root() {
        return;
    }
    let device = |path: &str, major: u32, minor: u32| {
        let mut header = member(EntryType::Char, path);
        header.set_device_major(major).unwrap();
        header.set_device_minor(minor).unwrap();
        header.set_cksum();
        header
    };
    let (_dir, images, error) = import(archive(&[device("mem", 1, 1)])).await;
    assert!(error.unwrap().contains(r#""mem": device nodes are not allowed"#));
    assert!(images.find("hostile:1").is_none());

    let (_dir, images, error) = import(archive(&[device("null", 1, 3), device("./dev/mem", 1, 1)])).await;
    assert_eq!(error, None);
    let layer = &images.layers(&images.find("hostile:1").unwrap(), "x").await.unwrap()[0];
    assert_eq!(layer.join("null").metadata().unwrap().rdev(), 0x103);
    assert!(layer.join("dev/mem").symlink_metadata().is_err());
}

#[tokio::test]
async fn hard_link_header_applies_to_the_shared_inode() {
    if !is_root() {
        return;
    }
    let mut second = link(EntryType::Link, "second", "first");
    second.set_mode(0o755);
    second.set_uid(7);
    second.set_cksum();
    let (_dir, images, error) = import(archive(&[member(EntryType::Regular, "first"), second])).await;
    assert_eq!(error, None);
    let layer = &images.layers(&images.find("hostile:1").unwrap(), "x").await.unwrap()[0];
    let found = layer.join("first").metadata().unwrap();
    assert_eq!((found.mode() & 0o7777, found.uid()), (0o755, 7));
}

#[tokio::test]
async fn holes_of_a_sparse_file_take_no_disk_space() {
    if !is_root() {
        return;
    }
    let mut builder = Builder::new(Vec::new());
    let records: [(&str, &[u8]); 2] = [("GNU.sparse.size", b"4000000"), ("GNU.sparse.map", b"2000000,2")];
    builder.append_pax_extensions(records).unwrap();
    let mut header = member(EntryType::Regular, "lastlog");
    header.set_size(2);
    header.set_cksum();
    builder.append(&header, &b"ab"[..]).unwrap();
    let (_dir, images, error) = import(builder.into_inner().unwrap()).await;
    assert_eq!(error, None);
    let file = images.layers(&images.find("hostile:1").unwrap(), "x").await.unwrap()[0].join("lastlog");
    assert!(file.metadata().unwrap().blocks() * 512 < 3_000_000);
    let content = std::fs::read(file).unwrap();
    assert_eq!(
        (content.len(), &content[1_999_999..2_000_003]),
        (4_000_000, &b"\0ab\0"[..])
    );
}
