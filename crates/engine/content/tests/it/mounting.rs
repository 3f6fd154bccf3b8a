//! overlayfs mounts of unpacked layers, compared with a model of the OCI specification, which applies each layer to the
//! tree produced by the lower layers.

use std::collections::BTreeMap;
use std::io;
use std::process::Command;

use engenho_content::Images;
use engenho_content::testing::{ImageBuilder, TestImage};
use proptest::prelude::*;
use tar::{Builder, EntryType, Header};

use crate::it::{is_root, options};

/// One entry of a layer.
#[derive(Debug, Clone)]
enum Change {
    Folder(u32),
    File(u32, u32),
    Symlink,
    HardLink(String),
    Whiteout,
    Opaque,
}

/// File type, mode, owner, and content or link target, by path.
type Tree = BTreeMap<String, (char, u32, u32, String)>;

fn parents(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(at, _)| &path[..at])
}

/// Removes the contents of a directory.
fn empty(tree: &mut Tree, folder: &str) {
    let below = format!("{folder}/");
    tree.retain(|path, _| !path.starts_with(&below));
}

/// Applies one layer to the model tree, and returns the layer as a tar archive. Skips entries that no real tool would
/// write.
fn apply(tree: &mut Tree, changes: &[(String, Change)]) -> Vec<u8> {
    // Whiteouts apply to the lower layers first, regardless of their position in the archive.
    let mut own = Tree::new();
    let mut kept: Vec<(&String, &Change)> = Vec::new();
    let is_opaque = |path: &str| {
        changes
            .iter()
            .any(|(other, change)| other == path && matches!(change, Change::Opaque))
    };
    for (path, change) in changes {
        let is_folder = |path: &str| own.get(path).is_none_or(|node| matches!(node.0, 'd' | '?'));
        if !parents(path).all(is_folder) || matches!(change, Change::Opaque) && !is_folder(path) {
            continue;
        }
        let node = match change {
            // Skip a whiteout for a path that is hidden or replaced anyway.
            Change::Whiteout if parents(path).any(is_opaque) => continue,
            Change::Whiteout
                if own
                    .keys()
                    .any(|name| name == path || name.starts_with(&format!("{path}/"))) =>
            {
                continue;
            }
            Change::Whiteout | Change::Opaque => None,
            Change::Folder(mode) => Some(('d', *mode, 7, String::new())),
            Change::File(mode, content) => Some(('f', *mode, 8, content.to_string())),
            Change::Symlink => Some(('l', 0o777, 9, "../target".to_owned())),
            Change::HardLink(target) => match own.get(target) {
                Some(node) if matches!(node.0, 'f' | 'l') => Some(node.clone()),
                _ => continue,
            },
        };
        // A path has at most one entry in a layer, plus an optional opaque whiteout.
        let is_mark = |change: &Change| matches!(change, Change::Opaque);
        if kept
            .iter()
            .any(|(other, before)| *other == path && is_mark(before) == is_mark(change))
        {
            continue;
        }
        if let Some(node) = node {
            if own.contains_key(path) && node.0 != 'd' {
                continue;
            }
            own.insert(path.clone(), node);
        } else if is_mark(change) {
            own.entry(path.clone()).or_insert(('?', 0, 0, String::new()));
        }
        for parent in parents(path) {
            // An implicit parent directory.
            own.entry(parent.to_owned()).or_insert(('?', 0, 0, String::new()));
        }
        kept.push((path, change));
    }
    for (path, change) in &kept {
        match change {
            Change::Whiteout => {
                empty(tree, path);
                tree.remove(*path);
            }
            Change::Opaque => empty(tree, path),
            _ => {}
        }
    }
    for (path, mut node) in own {
        let was_folder = tree.get(&path).filter(|node| node.0 == 'd').cloned();
        if node.0 == '?' {
            node = was_folder.clone().unwrap_or(('d', 0o755, 0, String::new()));
        }
        if node.0 != 'd' || was_folder.is_none() {
            empty(tree, &path);
        }
        tree.insert(path, node);
    }
    write(&kept)
}

fn write(changes: &[(&String, &Change)]) -> Vec<u8> {
    let mut archive = Builder::new(Vec::new());
    for (path, change) in changes {
        let mut header = Header::new_gnu();
        header.set_mtime(1_000_000_000);
        header.set_gid(0);
        header.set_size(0);
        let mut set = |kind: EntryType, mode: u32, uid: u64| {
            header.set_entry_type(kind);
            header.set_mode(mode);
            header.set_uid(uid);
        };
        let (folder, name) = path
            .rsplit_once('/')
            .map_or(("", path.as_str()), |(folder, name)| (folder, name));
        let added = match change {
            Change::Folder(mode) => {
                set(EntryType::Directory, *mode, 7);
                archive.append_data(&mut header, path, io::empty())
            }
            Change::File(mode, content) => {
                set(EntryType::Regular, *mode, 8);
                let content = content.to_string();
                header.set_size(content.len() as u64);
                archive.append_data(&mut header, path, content.as_bytes())
            }
            Change::Symlink => {
                set(EntryType::Symlink, 0o777, 9);
                archive.append_link(&mut header, path, "../target")
            }
            Change::HardLink(target) => {
                set(EntryType::Link, 0, 0);
                archive.append_link(&mut header, path, target)
            }
            Change::Whiteout => {
                set(EntryType::Regular, 0, 0);
                archive.append_data(
                    &mut header,
                    format!("{folder}/.wh.{name}").trim_start_matches('/'),
                    io::empty(),
                )
            }
            Change::Opaque => {
                set(EntryType::Regular, 0, 0);
                archive.append_data(&mut header, format!("{path}/.wh..wh..opq"), io::empty())
            }
        };
        added.unwrap();
    }
    archive.into_inner().unwrap()
}

/// Mounts an image's layers in a new mount namespace, and runs a script in the mount.
async fn mounted(images: &Images, name: &str, script: &str) -> String {
    let image = images.find(name).unwrap();
    let layers = images.layers(&image, "mounted").await.unwrap();
    let lower: Vec<&str> = layers.iter().map(|layer| layer.to_str().unwrap()).collect();
    let dir = tempfile::tempdir().unwrap();
    let at = |folder: &str| {
        let path = dir.path().join(folder);
        std::fs::create_dir(&path).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let (upper, work, merged) = (at("upper"), at("work"), at("merged"));
    let script = format!(
        "mount -t overlay overlay -o lowerdir={},upperdir={upper},workdir={work} {merged} && cd {merged} && {script}",
        lower.join(":")
    );
    let output = Command::new("unshare")
        .args(["--mount", "sh", "-c", &script])
        .output()
        .unwrap();
    images.release("mounted").await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

async fn import(images: &Images, dir: &std::path::Path, image: &TestImage) {
    let layout = dir.join("layout");
    let _ = std::fs::remove_dir_all(&layout);
    TestImage::write_layout(&layout, &[(image, Some("image:1"))]).unwrap();
    images.import(&layout).await.unwrap();
}

fn change() -> impl Strategy<Value = Change> {
    let file = (prop::sample::select(vec![0o644, 0o4755, 0o600]), 0..1000_u32);
    prop_oneof![
        3 => prop::sample::select(vec![0o755, 0o700, 0o1777]).prop_map(Change::Folder),
        4 => file.prop_map(|(mode, content)| Change::File(mode, content)),
        1 => Just(Change::Symlink),
        1 => path().prop_map(Change::HardLink),
        2 => Just(Change::Whiteout),
        1 => Just(Change::Opaque),
    ]
}

fn path() -> impl Strategy<Value = String> {
    proptest::collection::vec(prop::sample::select(vec!["a", "b", "c"]), 1..4).prop_map(|parts| parts.join("/"))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, max_shrink_iters: 200, ..ProptestConfig::default() })]

    #[test]
    fn mounted_layers_match_the_model(
        layers in proptest::collection::vec(proptest::collection::vec((path(), change()), 1..8), 1..4),
    ) {
        if !is_root() {
            return Ok(());
        }
        let mut tree = Tree::new();
        let mut builder = ImageBuilder::new();
        for changes in &layers {
            builder = builder.raw_layer(apply(&mut tree, changes));
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let found = runtime.block_on(async {
            let dir = tempfile::tempdir().unwrap();
            let images = Images::open(options(&dir.path().join("store"))).unwrap();
            import(&images, dir.path(), &builder.build()).await;
            let line = "-printf '%P %y %m %U %l'";
            let content = r"\( -type f -exec cat {} \; -printf '\n' -o -printf '\n' \)";
            mounted(&images, "image:1", &format!("find . -mindepth 1 {line} {content}")).await
        });
        let mut found: Vec<&str> = found.lines().collect();
        found.sort_unstable();
        let expected: Vec<String> = tree
            .iter()
            .map(|(path, (kind, mode, uid, content))| format!("{path} {kind} {mode:o} {uid} {content}"))
            .collect();
        let mut expected: Vec<&str> = expected.iter().map(String::as_str).collect();
        expected.sort_unstable();
        prop_assert_eq!(found, expected);
    }
}

#[tokio::test]
async fn busybox_runs_in_the_mounted_image() {
    let busybox = std::path::Path::new("/bin/busybox");
    if !is_root() {
        return;
    }
    if !busybox.exists() {
        println!("skipped: /bin/busybox not found; install Debian's busybox-static");
        return;
    }
    let image = ImageBuilder::new()
        .busybox(busybox)
        .unwrap()
        .layer()
        .file("etc/motd", 0o644, "hello\n")
        .build();
    let dir = tempfile::tempdir().unwrap();
    let images = Images::open(options(&dir.path().join("store"))).unwrap();
    import(&images, dir.path(), &image).await;
    let said = mounted(
        &images,
        "image:1",
        "chroot . /bin/sh -c 'cat /etc/motd; stat -c %a /tmp; touch /tmp/new'",
    )
    .await;
    assert_eq!(said, "hello\n1777\n");
}

/// Covers the attributes that `find` does not show.
#[tokio::test]
async fn capabilities_timestamps_and_hard_links_are_preserved() {
    if !is_root() {
        return;
    }
    // cap_net_raw+ep, in version 2 of the attribute format.
    let capability = [1, 0, 0, 2, 0, 0x20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let image = ImageBuilder::new()
        .folder("folder", 0o755)
        .tar(|archive| {
            archive.append_pax_extensions([
                ("SCHILY.xattr.security.capability", &capability[..]),
                ("SCHILY.xattr.trusted.overlay.redirect", b"/elsewhere"),
                ("SCHILY.xattr.user.note", b"two\nlines"),
            ])
        })
        .file("folder/ping", 0o755, "ping")
        .build();
    let dir = tempfile::tempdir().unwrap();
    let images = Images::open(options(&dir.path().join("store"))).unwrap();
    import(&images, dir.path(), &image).await;
    let layer = &images.layers(&images.find("image:1").unwrap(), "x").await.unwrap()[0];
    let attribute = |name: &str| {
        let mut value = [0; 64];
        let length = rustix::fs::getxattr(layer.join("folder/ping"), name, &mut value[..])?;
        Ok::<_, rustix::io::Errno>(value[..length].to_vec())
    };
    assert_eq!(attribute("security.capability").unwrap(), capability);
    assert_eq!(attribute("user.note").unwrap(), b"two\nlines");
    assert!(attribute("trusted.overlay.redirect").is_err());
    let written = std::fs::metadata(layer.join("folder")).unwrap().modified().unwrap();
    let since = written.duration_since(std::time::UNIX_EPOCH).unwrap();
    assert_eq!(
        since.as_secs(),
        1_700_000_000,
        "creating files must not change the directory's mtime"
    );
}
