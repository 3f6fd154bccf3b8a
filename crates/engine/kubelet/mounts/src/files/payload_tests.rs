//! Tests of file volume contents.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::*;
use crate::files::PodFiles;

fn volume(source: Value) -> FilesVolume {
    let mut volume = json!({"name": "v"});
    volume
        .as_object_mut()
        .unwrap()
        .extend(source.as_object().unwrap().clone());
    FilesVolume::of(&pod(), &serde_json::from_value(volume).unwrap())
        .unwrap()
        .expect("a volume of files")
}

fn pod() -> Pod {
    let metadata = json!({"name": "p", "labels": {"a": "1", "a-b": "2"}, "annotations": {"text": "b\na\n"}});
    serde_json::from_value(json!({"metadata": metadata, "spec": {"containers": []}})).unwrap()
}

fn config_map() -> Content {
    let map = json!({"data": {"a": "text", "b": "more"}, "binaryData": {"c": "AAE="}});
    Content::ConfigMap(Some(Arc::new(serde_json::from_value(map).unwrap())))
}

/// Returns each file's path, content and mode, or the error message.
fn files(volume: &FilesVolume, contents: &[Content]) -> Result<BTreeMap<String, (Vec<u8>, u32)>, String> {
    let payload = PodFiles::default().build("v", |files| {
        volume.fill(files, &pod(), &Amounts::new(), contents, None, false)
    });
    let payload = payload.map_err(|error| error.to_string())?;
    Ok(payload
        .into_iter()
        .map(|(path, file)| (path, (file.data, file.mode)))
        .collect())
}

#[test]
fn items_select_keys_and_modes() {
    let all = files(
        &volume(json!({"configMap": {"name": "m", "defaultMode": 0o400}})),
        &[config_map()],
    )
    .unwrap();
    let modes: Vec<_> = all
        .iter()
        .map(|(path, (data, mode))| (path.as_str(), data.as_slice(), *mode))
        .collect();
    assert_eq!(
        modes,
        [("a", &b"text"[..], 0o400), ("b", b"more", 0o400), ("c", &[0, 1], 0o400)]
    );
    let items = json!([{"key": "a", "path": "x/y", "mode": 0o600}]);
    let some = files(
        &volume(json!({"configMap": {"name": "m", "items": items}})),
        &[config_map()],
    )
    .unwrap();
    assert_eq!(some, [("x/y".to_owned(), (b"text".to_vec(), 0o600))].into());
}

#[test]
fn missing_source_or_key_fails_unless_optional() {
    let items = json!([{"key": "x", "path": "x"}]);
    let cases = [
        (
            json!({"configMap": {"name": "m"}}),
            Content::ConfigMap(None),
            "configmap \"m\" not found",
        ),
        (
            json!({"secret": {"secretName": "s"}}),
            Content::Secret(None),
            "secret \"s\" not found",
        ),
        (
            json!({"configMap": {"name": "m", "items": items}}),
            config_map(),
            "configmap references non-existent config key: x",
        ),
        (
            json!({"secret": {"secretName": "s", "items": items}}),
            Content::Secret(Some(Arc::new(Secret::default()))),
            "references non-existent secret key: x",
        ),
    ];
    for (mut source, content, expected) in cases {
        assert_eq!(
            files(&volume(source.clone()), std::slice::from_ref(&content)).unwrap_err(),
            expected
        );
        let (_, inner) = source.as_object_mut().unwrap().iter_mut().next().unwrap();
        inner["optional"] = true.into();
        assert!(files(&volume(source), &[content]).unwrap().is_empty());
    }
}

#[test]
fn projected_sources_are_merged() {
    let labels = json!({"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}});
    let projected = volume(json!({"projected": {"sources": [
        {"configMap": {"name": "m"}},
        {"serviceAccountToken": {"path": "token"}},
        {"downwardAPI": {"items": [labels]}},
        {"secret": {"name": "gone"}},
        {"configMap": {"name": "gone"}},
    ]}}));
    let mut contents = vec![
        config_map(),
        Content::Token("t".into()),
        Content::Downward,
        Content::Secret(None),
        Content::ConfigMap(None),
    ];
    let error = files(&projected, &contents).unwrap_err();
    assert_eq!(error, "[secret \"gone\" not found, configmap \"gone\" not found]");
    contents[3] = Content::Secret(Some(Arc::new(Secret::default())));
    contents[4] = Content::ConfigMap(Some(Arc::new(ConfigMap::default())));
    let payload = PodFiles::default()
        .build("v", |files| {
            projected.fill(files, &pod(), &Amounts::new(), &contents, Some(7), false)
        })
        .unwrap();
    assert_eq!(payload["labels"].data, b"a=\"1\"\na-b=\"2\"", "keys are in order");
    assert_eq!((payload["token"].mode, payload["token"].owner), (0o600, Some(7)));
    assert_eq!((payload["a"].mode, payload["a"].owner), (0o644, None));
}

#[test]
fn annotation_keeps_the_order_of_its_lines() {
    let item = json!({"path": "text", "fieldRef": {"fieldPath": "metadata.annotations['text']"}});
    let found = files(&volume(json!({"downwardAPI": {"items": [item]}})), &[Content::Downward]);
    assert_eq!(found.unwrap()["text"].0, b"b\na\n");
}

#[test]
fn unknown_key_type_and_too_many_certificates_are_refused() {
    let refusal = |key_type: &str, count: usize| {
        let source = json!({"podCertificate": {"signerName": "a.b/c", "keyType": key_type, "keyPath": "k"}});
        let volume = json!({"name": "v", "projected": {"sources": [source]}});
        let pod = serde_json::from_value(json!({"spec": {"containers": [], "volumes": vec![&volume; count]}}));
        FilesVolume::of(&pod.unwrap(), &serde_json::from_value(volume).unwrap()).err()
    };
    assert_eq!(refusal("ED25519", 64), None);
    assert!(
        refusal("ED25519", 65)
            .unwrap()
            .contains("more than 64 podCertificate sources")
    );
    assert!(refusal("DSA", 1).unwrap().contains("keyType \"DSA\" is unknown"));
}

#[test]
fn volumes_of_a_pod_share_one_size_limit() {
    let map = json!({"data": {"a": "x".repeat(1 << 20)}});
    let contents = [Content::ConfigMap(Some(Arc::new(serde_json::from_value(map).unwrap())))];
    let shared = PodFiles::default();
    let build = |name: &str, copies: usize| {
        let items: Value = (0..copies)
            .map(|n| json!({"key": "a", "path": format!("p{n}")}))
            .collect();
        let volume = volume(json!({"configMap": {"name": "m", "items": items}}));
        let built = shared.build(name, |files| {
            volume.fill(files, &pod(), &Amounts::new(), &contents, None, false)
        });
        built.map(|payload| payload.len()).map_err(|error| error.to_string())
    };
    assert_eq!(build("first", 40), Ok(40));
    assert!(build("second", 20_000).unwrap_err().contains("exceed 64 MiB"));
    // A refresh replaces the volume's own share.
    assert_eq!(build("first", 40), Ok(40));
    assert!(build("second", 24).is_err());
    assert_eq!(build("second", 23), Ok(23));
}
