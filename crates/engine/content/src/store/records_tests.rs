//! Tests of the image records, and an image fixture for the tests of other modules.

use super::*;
use crate::digest::chain_ids;

/// Returns an image with the given names and layers of 100 bytes each.
pub(crate) fn image(layers: &[&str], names: &[&str]) -> Image {
    let diff_ids: Vec<Digest> = layers.iter().map(|layer| Digest::of(layer.as_bytes())).collect();
    let id = Digest::of(format!("config of {}", layers.join("+")).as_bytes());
    let manifest = Digest::of(format!("manifest of {id}").as_bytes());
    let layers = diff_ids
        .iter()
        .zip(chain_ids(&diff_ids))
        .map(|(diff_id, chain_id)| Layer {
            blob: Digest::of(format!("packed {diff_id}").as_bytes()),
            size: 100,
            diff_id: diff_id.clone(),
            chain_id,
        });
    Image {
        id,
        names: names
            .iter()
            .map(|name| name.parse::<Reference>().unwrap().to_string())
            .collect(),
        digests: BTreeSet::from([format!("docker.io/library/{}@{manifest}", names[0])]),
        size: 0,
        user: String::new(),
        origins: BTreeMap::new(),
        pinned: false,
        added_secs: 0,
        used_secs: 0,
        reserved_secs: None,
        purpose: Purpose::Cache,
        lineage: None,
        documents: BTreeMap::from([(manifest.clone(), 10)]),
        manifest,
        config_size: 10,
        private: false,
        restricted: false,
        namespaces: BTreeSet::new(),
        layers: layers.collect(),
    }
}

#[test]
fn image_is_found_by_reference_digest_and_id() {
    let mut records = Records::default();
    let image = records.add(image(&["base", "app"], &["app", "other"]));
    records.add(self::image(&["base"], &["base"]));
    let short = &image.id.hex()[..12];
    let by_digest = format!("app@{}", image.manifest);
    for text in [
        "app",
        "app:latest",
        "docker.io/library/other",
        &image.id.to_string(),
        image.id.hex(),
        short,
        &format!("sha256:{short}"),
        &image.manifest.to_string(),
        &by_digest,
    ] {
        assert_eq!(records.find(text).map(|found| &found.id), Some(&image.id), "{text}");
    }
    for text in [
        "app:2",
        "",
        "nothing",
        &short[..11],
        &format!("elsewhere@{}", image.manifest),
    ] {
        assert_eq!(records.find(text), None, "{text}");
    }
}

#[test]
fn tag_moves_to_the_newly_added_image() {
    let mut records = Records::default();
    let old = records.add(image(&["old"], &["app", "app:1"]));
    let new = records.add(image(&["new"], &["app", "app:2"]));
    assert_eq!(records.find("app").unwrap().id, new.id);
    assert_eq!(records.find("app:1").unwrap().id, old.id);
    // Add the same image again under another tag.
    let again = records.add(Image {
        names: BTreeSet::from(["docker.io/library/app:3".to_owned()]),
        used_secs: 7,
        ..(*new).clone()
    });
    assert_eq!((again.names.len(), again.used_secs), (3, 7));
    assert_eq!(records.images.len(), 2);
}

#[test]
fn user_is_either_a_uid_or_a_name() {
    let with = |user: &str| Image {
        user: user.to_owned(),
        ..image(&["x"], &["x"])
    };
    let told = |user: &str| (with(user).uid(), with(user).username().to_owned());
    assert_eq!(told(""), (None, String::new()));
    assert_eq!(told("1000:2000"), (Some(1000), String::new()));
    assert_eq!(told("nginx:www"), (None, "nginx".to_owned()));
}

#[test]
fn last_use_is_recorded_at_most_every_ten_minutes() {
    let mut records = Records::default();
    let image = records.add(image(&["x"], &["x"]));
    assert!(!records.should_record_use(&image.id, 599));
    assert!(records.should_record_use(&image.id, 600));
    records.used(&image.id, 600);
    assert!(!records.should_record_use(&image.id, 601));
}

#[test]
fn oldest_absent_pushes_are_forgotten_first() {
    let mut records = Records::default();
    let stored = records.add(image(&["x"], &["app:0"]));
    let name = |number| format!("docker.io/library/app:{number}");
    for number in 0..ABSENT_TAGS_MAX + 3 {
        let mut record = TagRecord::new(crate::tags::Build::of(&stored), Default::default());
        record.change.stamp = number as u64;
        record.change.is_import = number == 1;
        assert!(records.merge_tag(name(number), record));
    }
    let forgotten = (0..ABSENT_TAGS_MAX + 3).filter(|number| !records.tags.contains_key(&name(*number)));
    assert_eq!(Vec::from_iter(forgotten), [2, 3]);
}
