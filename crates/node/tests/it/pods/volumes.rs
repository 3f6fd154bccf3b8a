//! Volumes as seen from inside containers.

use engenho_harness::eventually;
use engenho_harness::images::SERVER;
use serde_json::json;

use super::SOON;
use super::namespaced::Namespaced;
use super::objects::script;
use super::world::World;

/// Ephemeral volume types, which live as long as their pod.
pub(crate) async fn kinds(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let session = world.session();
    session
        .ok("create secret generic words --from-literal=WORD=sesame")
        .await?;
    let spec = json!({
        "securityContext": {"runAsUser": 1000, "fsGroup": 2000},
        "volumes": [
            {"name": "secret", "secret": {"secretName": "words", "defaultMode": 0o400}},
            {"name": "memory", "emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}},
            {"name": "host", "hostPath": {"path": "/etc", "type": "Directory"}},
            {"name": "image", "image": {"reference": SERVER}},
            {"name": "own", "downwardAPI": {"items": [{"path": "name", "fieldRef": {"fieldPath": "metadata.name"}}]}},
        ],
    });
    let mount = |name: &str| json!({"name": name, "mountPath": format!("/{name}"), "readOnly": name == "host"});
    let mut mounts = ["secret", "memory", "host", "image", "own"].map(mount).to_vec();
    mounts.push(json!({"name": "secret", "mountPath": "/word", "subPath": "WORD"}));
    let main = json!({"volumeMounts": mounts, "envFrom": [{"secretRef": {"name": "words"}}]});
    let checks = "test $WORD$(cat /secret/WORD /word /own/name) = sesamesesamesesamemounting
        grep '/secret tmpfs ro' /proc/mounts; grep '/memory tmpfs.*size=1024k' /proc/mounts
        touch /memory/file; test $(stat -c %g /memory/file) = 2000
        ls /host/passwd /image/bin/testserver; grep -q ^ey /var/run/secrets/kubernetes.io/serviceaccount/token";
    session.succeeds(script("mounting", checks, main, spec)).await
}

/// Data in a PersistentVolumeClaim of the default StorageClass outlives its pod.
pub(crate) async fn claims(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let session = world.session();
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "kept"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
    });
    session.apply(&[claim]).await?;
    for (name, line) in [("writes", "echo yes >/kept/file"), ("reads", "grep yes /kept/file")] {
        let spec = json!({"volumes": [{"name": "kept", "persistentVolumeClaim": {"claimName": "kept"}}]});
        session
            .succeeds(script(
                name,
                line,
                json!({"volumeMounts": [{"name": "kept", "mountPath": "/kept"}]}),
                spec,
            ))
            .await?;
    }

    // The directory is on the host, where the data of a deleted claim would stay for a day.
    let volume = session.ok("get pvc kept -o jsonpath={.spec.volumeName}").await?;
    let path = format!("get pv {volume} -o jsonpath={{.spec.local.path}}{{.spec.hostPath.path}}");
    let directory = std::path::PathBuf::from(session.ok(&path).await?.trim());
    anyhow::ensure!(
        directory.join("file").exists(),
        "{} lacks the file",
        directory.display()
    );
    session
        .ok(&format!(
            "annotate pv {volume} storage.engenho.io/keep-deleted-claims=false"
        ))
        .await?;
    session
        .ok("delete pod/writes pod/reads pvc/kept --ignore-not-found")
        .await?;
    eventually("the volume's directory is removed", SOON, async || {
        anyhow::ensure!(!directory.exists(), "{} exists", directory.display());
        Ok(())
    })
    .await
}

/// The last of three workers gets a large ConfigMap from another worker, but a Secret of the same size from the
/// replica.
pub(crate) async fn passed_on(world: &World) -> anyhow::Result<()> {
    let (session, file) = (world.session(), world.cluster.root().join("large"));
    std::fs::write(&file, "x".repeat(500_000))?;
    for kind in ["configmap", "secret generic"] {
        session
            .ok(&format!("create {kind} large --from-file={}", file.display()))
            .await?;
    }
    let sources = json!([{"configMap": {"name": "large"}}, {"secret": {"name": "large", "items": [{"key": "large", "path": "secret"}]}}]);
    let pods = ["n2", "n3", "n4"].map(|node| {
        let spec = json!({"nodeName": node, "volumes": [{"name": "v", "projected": {"sources": sources}}]});
        let main = json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]});
        session.succeeds(script(&format!("large-{node}"), "cmp /v/large /v/secret", main, spec))
    });
    // The second copies of the imported images also came from peers.
    let before = bytes_from_peers(world).await?;
    futures_util::future::try_join_all(pods).await?;
    let passed_on = bytes_from_peers(world).await? - before;
    anyhow::ensure!(
        (500_000..510_000).contains(&passed_on),
        "{passed_on} bytes were passed on"
    );
    Ok(())
}

async fn bytes_from_peers(world: &World) -> anyhow::Result<u64> {
    let mut total = 0;
    for member in &world.cluster.members {
        total += member.image_stat(SERVER, "bytesFromPeers").await?;
    }
    Ok(total)
}
