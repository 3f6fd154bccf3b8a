//! Tests of `clusterTrustBundle` projections. They cover Kubernetes 1.37's conformance requirements for mounting them.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use serde_json::{Value, json};

use crate::it::{Fixture, isolated, pod, until};

pub(super) const SIGNER: &str = "example.com/one";

pub(super) fn new_ca() -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

pub(super) fn publish(world: &Fixture, name: &str, signer: Option<&str>, is_live: bool, pem: &str) {
    let bundle = json!({
        "kind": "ClusterTrustBundle",
        "metadata": {"labels": {"live": is_live.to_string()}},
        "spec": {"signerName": signer, "trustBundle": pem},
    });
    world
        .api
        .put(&world.certificates(&format!("clustertrustbundles/{name}")), bundle);
}

/// Publishes four bundles, and returns their anchors: a live and a retired one of [`SIGNER`], another signer's, and
/// `plain`, which has no signer.
fn publish_four(world: &Fixture) -> [String; 4] {
    let anchors = [(); 4].map(|()| new_ca().pem());
    publish(world, "example.com:one:live", Some(SIGNER), true, &anchors[0]);
    publish(world, "example.com:one:retired", Some(SIGNER), false, &anchors[1]);
    publish(
        world,
        "example.com:two:live",
        Some("example.com/two"),
        true,
        &anchors[2],
    );
    publish(
        world,
        "plain",
        None,
        true,
        &format!("a comment\r\n{}", anchors[3].replace('\n', "\r\n")),
    );
    anchors
}

fn volume(name: &str, mut projection: Value) -> Value {
    projection["path"] = "ca.pem".into();
    json!({"name": name, "projected": {"sources": [{"clusterTrustBundle": projection}]}})
}

/// Returns the anchors in a file, which must have nothing else.
fn anchors_in(file: &Path) -> BTreeSet<String> {
    let text = fs::read_to_string(file).unwrap_or_default();
    let anchors = BTreeSet::from_iter(text.split_inclusive("-----END CERTIFICATE-----\n").map(str::to_owned));
    assert_eq!(
        anchors.iter().map(String::len).sum::<usize>(),
        text.len(),
        "an anchor is repeated"
    );
    anchors
}

async fn mount(world: &Fixture, uid: &str, projection: Value) -> Result<PathBuf, String> {
    match world.volumes.set_up(&pod(uid, json!([volume("v", projection)]))).await {
        Ok(ready) => Ok(ready.volumes["v"].path.join("ca.pem")),
        Err(error) => Err(error.failures[0].message.clone()),
    }
}

#[test]
fn bundles_are_selected_by_name_or_by_signer_and_labels() {
    isolated(async {
        let world = Fixture::new();
        let anchors = publish_four(&world);
        publish(&world, "example.com:one:copy", Some(SIGNER), true, &anchors[0]);
        let labelled = |live: &str| json!({"matchLabels": {"live": live}});
        let cases: [(Value, &[usize]); 6] = [
            (json!({"name": "plain"}), &[3]),
            (json!({"name": "absent", "optional": true}), &[]),
            (json!({"signerName": SIGNER, "labelSelector": labelled("true")}), &[0]),
            (json!({"signerName": SIGNER, "labelSelector": {}}), &[0, 1]),
            (
                json!({"signerName": SIGNER, "labelSelector": labelled("no"), "optional": true}),
                &[],
            ),
            (json!({"signerName": SIGNER, "optional": true}), &[]),
        ];
        for (projection, expected) in cases {
            let file = mount(&world, "u", projection.clone()).await.unwrap();
            let expected = BTreeSet::from_iter(expected.iter().map(|i| anchors[*i].clone()));
            assert_eq!(anchors_in(&file), expected, "{projection}");
            assert_eq!(fs::metadata(file).unwrap().mode() & 0o777, 0o644);
            world.volumes.tear_down("u").await.unwrap();
        }
        world.end().await;
    });
}

#[test]
fn pod_waits_for_a_required_bundle() {
    isolated(async {
        let world = Fixture::new();
        let anchors = publish_four(&world);
        let by_name = json!({"name": "later"});
        let error = mount(&world, "u1", by_name.clone()).await.unwrap_err();
        assert!(error.ends_with("clustertrustbundle \"later\" not found"), "{error}");
        let by_label = json!({"signerName": SIGNER, "labelSelector": {"matchLabels": {"live": "no"}}});
        let error = mount(&world, "u2", by_label).await.unwrap_err();
        assert!(error.ends_with("matched zero ClusterTrustBundles"), "{error}");

        publish(&world, "later", None, true, &anchors[0]);
        while mount(&world, "u1", by_name.clone()).await.is_err() {
            tokio::task::yield_now().await;
        }
        world.volumes.tear_down("u1").await.unwrap();
        world.end().await;
    });
}

#[test]
fn many_bundles_are_mounted_in_each_arrangement_through_one_watch() {
    isolated(async {
        let world = Fixture::new();
        let anchors = Vec::from_iter((0..150).map(|_| new_ca().pem()));
        let mut volumes = vec![volume("joined", json!({"signerName": SIGNER, "labelSelector": {}}))];
        let mut sources = Vec::new();
        for (i, anchor) in anchors.iter().enumerate() {
            let name = format!("example.com:one:{i}");
            publish(&world, &name, Some(SIGNER), true, anchor);
            sources.push(json!({"clusterTrustBundle": {"name": name, "path": i.to_string()}}));
            volumes.push(volume(&format!("v{i}"), json!({"name": name})));
        }
        volumes.push(json!({"name": "files", "projected": {"sources": sources}}));
        let ready = world.volumes.set_up(&pod("u", volumes.into())).await.unwrap();
        let file = |volume: &str, path: &str| ready.volumes[volume].path.join(path);
        for (i, anchor) in anchors.iter().enumerate() {
            assert_eq!(fs::read_to_string(file("files", &i.to_string())).unwrap(), *anchor);
            assert_eq!(fs::read_to_string(file(&format!("v{i}"), "ca.pem")).unwrap(), *anchor);
        }
        assert_eq!(anchors_in(&file("joined", "ca.pem")), BTreeSet::from_iter(anchors));
        until("one watch", || world.api.watches() == 1).await;
        world.volumes.tear_down("u").await.unwrap();
        world.end().await;
    });
}

#[test]
fn file_follows_the_bundles_and_the_watch_ends_with_the_pod() {
    isolated(async {
        let mut world = Fixture::new();
        let anchors = publish_four(&world);
        assert_eq!(world.api.watches(), 0);
        let live = json!({"signerName": SIGNER, "labelSelector": {"matchLabels": {"live": "true"}}});
        let file = mount(&world, "u", live).await.unwrap();
        publish(&world, "example.com:one:retired", Some(SIGNER), true, &anchors[1]);
        until("two anchors", || anchors_in(&file).len() == 2).await;
        world
            .api
            .delete(&world.certificates("clustertrustbundles/example.com:one:live"));
        until("the second anchor", || anchors_in(&file) == [anchors[1].clone()].into()).await;

        world
            .api
            .delete(&world.certificates("clustertrustbundles/example.com:one:retired"));
        assert_eq!(world.events.recv().await.unwrap().reason, "FailedMount");
        assert_eq!(anchors_in(&file).len(), 1, "the last file is kept");
        world.volumes.tear_down("u").await.unwrap();
        until("the watch to stop", || world.api.watches() == 0).await;
        world.end().await;
    });
}
