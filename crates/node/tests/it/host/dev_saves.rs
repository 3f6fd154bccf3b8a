//! Nodes that are added to and removed from a named cluster, and its saves.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use engenho_harness::{ApiClient, NetnsTestbed, eventually, images};
use serde_json::{Value, json};

use super::dev_named::{Clusters, path};
use crate::support::{self, SETTLED, side_by_side};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const PODS: &str = "/api/v1/namespaces/default/pods";

async fn until_nodes(api: &ApiClient, expected: &[&str]) -> Result<()> {
    eventually("the Nodes", SETTLED, async || {
        let nodes = api.get("/api/v1/nodes").await?.want(200)?.json()?;
        let items = nodes["items"].as_array().context("no items")?;
        let names = Vec::from_iter(items.iter().filter_map(|node| node["metadata"]["name"].as_str()));
        ensure!(names == expected, "{names:?}");
        Ok(())
    })
    .await
}

/// Writes an object, and checks that a watch from before a reset cannot resume. Returns the new resourceVersion.
async fn write_after_reset(api: &ApiClient, before: &str) -> Result<String> {
    api.get(&format!("{MAPS}/later")).await?.want(404)?;
    support::create(api, "later").await?;
    let watch = format!("{MAPS}?watch=1&timeoutSeconds=1&resourceVersion={before}");
    assert_eq!(api.get(&watch).await?.json()?["object"]["code"], 410);
    resource_version(api).await
}

async fn resource_version(api: &ApiClient) -> Result<String> {
    let list = api.get(MAPS).await?.want(200)?.json()?;
    Ok(list["metadata"]["resourceVersion"]
        .as_str()
        .context("no version")?
        .to_owned())
}

#[test]
#[ignore = "takes a minute; `.ci/extended long` runs it"]
fn reset_returns_to_the_saved_objects_and_nodes() {
    side_by_side(async || {
        let clusters = Clusters(tempfile::tempdir()?);
        let created = clusters.json("create --nodes 3 --runtime none").await?;
        let kubeconfig = std::fs::read(path(&created, "kubeconfig")?)?;
        let api = || ApiClient::from_kubeconfig(path(&created, "kubeconfig")?);
        support::create(&api()?, "kept").await?;
        assert_eq!(clusters.json("save three").await?["saves"], json!(["three"]));
        for (line, code, text) in [
            ("dev save three", 1, "--replace"),
            ("dev save ../x", 2, "DNS label"),
            ("dev reset other", 1, "choose one of three"),
            ("dev remove n9", 2, "n1, n2, n3"),
        ] {
            assert!(clusters.run(line).await?.refused(code)?.contains(text), "{line}");
        }

        support::create(&api()?, "later").await?;
        assert_eq!(clusters.json("add").await?["member"], "n4");
        assert_eq!(clusters.json("remove n1").await?["members"], 3);
        until_nodes(&api()?, &["n2", "n3", "n4"]).await?;
        let mut version = resource_version(&api()?).await?;
        clusters.json("save other").await?;
        clusters.json("stop").await?;
        for _ in 0..2 {
            assert_eq!(clusters.json("reset three").await?["state"], "running");
            version = write_after_reset(&api()?, &version).await?;
        }
        until_nodes(&api()?, &["n1", "n2", "n3"]).await?;
        assert!(!path(&created, "dir")?.join("n4").exists());

        // A save of a state that was itself reset.
        api()?.delete(&format!("{MAPS}/later")).await?.want(200)?;
        clusters.json("save three --replace").await?;
        for _ in 0..2 {
            clusters.json("reset three").await?;
            version = write_after_reset(&api()?, &version).await?;
        }
        clusters.json("reset other").await?;
        until_nodes(&api()?, &["n2", "n3", "n4"]).await?;
        assert_eq!(support::value(&api()?, "kept").await?, "kept");
        assert!(std::fs::read(path(&created, "kubeconfig")?)? == kubeconfig);
        assert_eq!(clusters.json("save three --delete").await?["saves"], json!(["other"]));
        Ok(())
    });
}

async fn until_running(api: &ApiClient, name: &str) -> Result<Value> {
    eventually("the pod runs", SETTLED, async || {
        let pod = api.get(&format!("{PODS}/{name}")).await?.want(200)?.json()?;
        let status = &pod["status"]["containerStatuses"][0];
        ensure!(status["state"]["running"].is_object(), "{}", pod["status"]);
        Ok(status["containerID"].clone())
    })
    .await
}

async fn change_and_reset_a_cluster_with_pods(archive: &Path) -> Result<()> {
    let clusters = Clusters(tempfile::tempdir()?);
    let created = clusters.json("create").await?;
    let api = || ApiClient::from_kubeconfig(path(&created, "kubeconfig")?);
    let import = format!("image import {} --dev dev", archive.display());
    clusters.run(&import).await?.ok()?;
    clusters.json("add").await?;
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    let claim = json!({"metadata": {"name": "data"}, "spec": claim});
    let claims = "/api/v1/namespaces/default/persistentvolumeclaims";
    api()?.post(claims, &claim).await?.want(201)?;
    let pod = json!({"metadata": {"name": "a"}, "spec": {
        "nodeSelector": {"kubernetes.io/hostname": "n2"},
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
        "containers": [{"name": "a", "image": images::SERVER, "imagePullPolicy": "Never",
            "securityContext": {"privileged": true},
            "volumeMounts": [{"name": "data", "mountPath": "/data", "mountPropagation": "Bidirectional"}]}],
    }});
    api()?.post(PODS, &pod).await?.want(201)?;
    let first = until_running(&api()?, "a").await?;
    let volumes = std::fs::read_dir(path(&created, "dir")?.join("n2/volumes"))?;
    let is_claim = |volume: &std::fs::DirEntry| volume.file_name().to_string_lossy().starts_with("pvc-");
    let file = volumes
        .flatten()
        .find(is_claim)
        .context("no volume")?
        .path()
        .join("file");
    std::fs::write(&file, "saved")?;
    clusters.json("save seeded").await?;

    std::fs::write(&file, "later")?;
    assert!(clusters.run("dev remove").await?.refused(4)?.contains("default/data"));
    clusters.json("remove --force").await?;
    assert!(!file.exists());
    let removal = format!("image rm --force {} --dev dev", images::SERVER);
    clusters.run(&removal).await?.ok()?;
    clusters.json("reset seeded").await?;
    assert_ne!(until_running(&api()?, "a").await?, first);
    assert_eq!(std::fs::read_to_string(&file)?, "saved");
    Ok(())
}

#[test]
#[ignore = "takes a minute; `.ci/extended long` runs it"]
fn reset_brings_back_a_removed_node_with_its_volume_and_image() {
    if let Some(reason) = NetnsTestbed::missing().or_else(images::missing) {
        return eprintln!("skipped: {reason}");
    }
    let dir = tempfile::tempdir().unwrap();
    let archive = images::make(dir.path()).unwrap().archive;
    let ground = NetnsTestbed::new(1, dir.path()).unwrap();
    let _slot = support::slot();
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    let test = || runtime()?.block_on(change_and_reset_a_cluster_with_pods(&archive));
    ground.hosts()[0].netns.run(test).unwrap();
    ground.remove().unwrap();
}
