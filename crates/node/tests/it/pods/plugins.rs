//! Kubelet plugins: a device plugin with CDI, and a CSI driver.

use std::fs;

use anyhow::{anyhow, ensure};
use engenho_harness::eventually;
use engenho_kubelet::testing::offer_device;
use engenho_mounts::testing::{Driver, NAME};
use serde_json::json;

use super::SOON;
use super::namespaced::Namespaced;
use super::objects::script;

/// Directory of CDI specs. All test hosts share it.
const CDI: &str = "/var/run/cdi";

/// A device plugin's resource becomes schedulable, and the container gets all edits of the CDI spec.
pub(crate) async fn device(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let (session, dir) = (world.session(), &world.ground.host("n1")?.data_dir);
    let (name, hooked) = (format!("of-{}", std::process::id()), dir.join("hooked"));
    let edits = json!({
        "env": ["GPU=given"],
        "deviceNodes": [{"path": "/dev/card", "hostPath": "/dev/zero"}],
        "mounts": [{"hostPath": "/etc/passwd", "containerPath": "/driver.so", "options": ["ro", "bind"]}],
        "hooks": [{"hookName": "createContainer", "path": "/bin/touch", "args": ["touch", hooked]}],
    });
    let described = json!({
        "cdiVersion": "0.6.0", "kind": "example.com/gpu", "devices": [{"name": name, "containerEdits": edits}],
    });
    fs::create_dir_all(CDI)?;
    let file = tempfile::Builder::new().suffix(".json").tempfile_in(CDI)?;
    fs::write(&file, described.to_string())?;
    let plugins = dir.join("kubelet/device-plugins");
    let offered = offer_device(&plugins, Some(&format!("example.com/gpu={name}"))).await;
    let _plugin = offered.map_err(|error| anyhow!(error))?;
    let checks = "test -c /dev/gpu; head -c 1 /dev/card; test $GPU = given; grep root /driver.so";
    for pod in ["draws", "draws-next"] {
        let asking = json!({"resources": {"limits": {"example.com/gpu": 1}}});
        session.succeeds(script(pod, checks, asking, json!({}))).await?;
    }
    ensure!(hooked.exists(), "the hook did not run");
    Ok(())
}

/// A CSI volume is attached, staged and published for a pod, and torn down afterwards.
pub(crate) async fn storage(world: &Namespaced<'_>) -> anyhow::Result<()> {
    let (session, dir) = (world.session(), &world.ground.host("n1")?.data_dir);
    let data = dir.join("driver");
    fs::create_dir(&data)?;
    let driver = Driver::start(&data, &dir.join("kubelet/plugins_registry"));
    let named = |version: &str, kind: &str, name: &str, spec| json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec});
    let (modes, size) = (json!(["ReadWriteOnce"]), json!({"storage": "1Gi"}));
    let volume = json!({"accessModes": modes, "capacity": size, "csi": {"driver": NAME, "volumeHandle": "h1"}});
    let claim = json!({"accessModes": modes, "resources": {"requests": size}, "storageClassName": ""});
    session
        .apply(&[
            named("storage.k8s.io/v1", "CSIDriver", NAME, json!({"podInfoOnMount": true})),
            named("v1", "PersistentVolume", "driven", volume),
            named("v1", "PersistentVolumeClaim", "driven", claim),
        ])
        .await?;
    let pod = script(
        "stores",
        "grep stores /v/pod; echo kept >/v/file",
        json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]}),
        json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "driven"}}]}),
    );
    // Act as the driver's external-attacher.
    let attachments = async || session.ok("get volumeattachments -o name").await;
    let attach = eventually("the volume is to be attached", SOON, async || {
        let name = attachments().await?;
        ensure!(!name.is_empty(), "no VolumeAttachment yet");
        let done = json!({"status": {"attached": true, "attachmentMetadata": {"device": "sdx"}}});
        let patch = format!("patch {name} --subresource=status --type=merge -p {done}");
        session.ok(&patch).await
    });
    tokio::try_join!(session.succeeds(pod), attach)?;
    eventually("the volume is detached", SOON, async || {
        let left = attachments().await?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })
    .await?;
    let calls = driver.calls.lock().join(", ");
    ensure!(
        calls == "registered true , stage h1, publish h1, unpublish h1, unstage h1",
        "{calls}"
    );
    ensure!(
        data.join("h1/file").exists(),
        "the pod's file is missing from the volume"
    );
    session.ok("delete pvc/driven pv/driven").await.map(drop)
}
