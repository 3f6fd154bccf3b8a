//! Image garbage collection and removal.

use std::collections::BTreeSet;
use std::time::Duration;

use engenho_content::testing::TestRegistry;
use engenho_content::{GcPolicy, Images, ImagesOptions};

use crate::it::{entries, is_root, options, two_layers};

#[tokio::test]
async fn gc_keeps_pinned_held_and_used_images() {
    if !is_root() {
        return;
    }
    let registry = TestRegistry::start().await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let names: Vec<String> = (0..5)
        .map(|at| registry.push(&format!("thing:{at}"), &two_layers(1000 + at)))
        .collect();
    let images = Images::open(ImagesOptions {
        pinned: BTreeSet::from([names[0].clone()]),
        ..options(dir.path())
    })
    .unwrap();
    for name in &names {
        images.pull(name, None, None).await.unwrap();
    }
    assert!(images.find(&names[0]).unwrap().pinned);
    let held = images.find(&names[1]).unwrap();
    let layers = images.layers(&held, "container").await.unwrap();
    let all = GcPolicy {
        bytes_max: Some(0),
        age_min: Duration::ZERO,
        ..GcPolicy::default()
    };
    let in_use = BTreeSet::from([names[2].clone()]);
    let collected = images.collect(&in_use, &all).await.unwrap();
    assert_eq!(collected.images.len(), 2);
    assert!(collected.bytes > 0 && collected.missing_bytes > 0);
    let left: Vec<bool> = names.iter().map(|name| images.find(name).is_some()).collect();
    assert_eq!(left, [true, true, true, false, false]);

    // The layers of a removed image are kept until its container releases them.
    assert!(images.remove(&names[1]).await.unwrap());
    assert!(!images.remove(&names[1]).await.unwrap());
    assert!(layers.iter().all(|layer| layer.is_dir()));
    images.release("container").await.unwrap();
    assert!(layers.iter().all(|layer| !layer.exists()));

    images.remove(&names[0]).await.unwrap();
    images.remove(&names[2]).await.unwrap();
    assert!(entries(dir.path(), "layers").is_empty() && entries(dir.path(), "blobs/sha256").is_empty());
    assert_eq!(images.usage().bytes, 0);
}
