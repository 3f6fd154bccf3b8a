//! Backup and restore of claims, with Debian's restic as a second reader.

use std::fs;
use std::process::Command;

use anyhow::{Context, ensure};
use engenho_harness::{CliOutput, MemberProcess, eventually};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

use super::SOON;
use super::objects::{deployment, spec};
use super::world::{HostKind, World, on_hosts, with_deadline};
use crate::support::{READY, set_config};

/// The pod starts on `n2`, which has only a node's credentials.
const HOSTS: [HostKind; 2] = [HostKind::RunsPods, HostKind::IsNode];

#[test]
#[ignore = "takes minutes; `.ci/extended long` runs it"]
fn local_path_claim_is_restored_after_all_machines_are_lost() {
    scenario("directory", &["data"]);
}

#[test]
fn sized_claims_are_restored_after_all_machines_are_lost() {
    match ["/dev/fuse", "/dev/loop-control"]
        .into_iter()
        .find(|device| fs::File::open(device).is_err())
    {
        Some(device) => eprintln!("skipped: cannot open {device}"),
        None => scenario("sized", &["data", "raw"]),
    }
}

#[test]
fn tenant_backs_up_and_restores_only_its_own_claims() {
    on_hosts(&HOSTS, Some(1), async |world: &mut World| {
        with_deadline(start(world, "directory", &["data"])).await?;
        with_deadline(refuse_foreign_hooks(world)).await?;
        with_deadline(use_objects(world)).await?;
        with_deadline(schedule_on_node(world)).await?;
        with_deadline(command_on_node(world)).await?;
        with_deadline(super::restore_claims::in_place(world)).await
    });
}

/// A user who may write only statuses and Bindings can annotate a pod, but not with a hook.
async fn refuse_foreign_hooks(world: &World) -> anyhow::Result<()> {
    let session = world.session();
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "idle"}, "spec": spec(&["serve"])});
    pod["spec"]["schedulerName"] = "none".into();
    pod["metadata"]["annotations"] = json!({"post.hook.backup.engenho.io/command": "own"});
    session.apply(&[pod]).await?;
    for line in [
        "create role plugin --verb=get,patch,create --resource=pods/status,pods/binding,bindings",
        "create role reader --verb=get --resource=pods",
        "create rolebinding plugin --role=plugin --user=plugin",
        "create rolebinding reader --role=reader --user=plugin",
    ] {
        session.ok(line).await?;
    }
    let annotate = async |user: &str, key: &str| {
        let patch = json!({"metadata": {"annotations": {key: "id"}}}).to_string();
        session
            .ok_all(&["patch", "pod/idle", "--subresource=status", "-p", &patch, user])
            .await
    };
    eventually("the plugin has its roles", SOON, async || {
        annotate("--as=plugin", "example.com/ip").await
    })
    .await?;
    let key = "pre.hook.backup.engenho.io/command";
    let binding = json!({"apiVersion": "v1", "kind": "Binding", "target": {"kind": "Node", "name": "n2"},
        "metadata": {"name": "idle", "annotations": {key: "id"}}});
    let mut results = vec![annotate("--as=plugin", key).await];
    for path in ["pods/idle/binding", "bindings"] {
        let line = format!("create --as=plugin --raw /api/v1/namespaces/default/{path} -f -");
        results.push(session.with_input(&line, &binding.to_string()).await);
    }
    for result in results {
        ensure!(
            format!("{result:?}").contains("the right to patch the pod"),
            "{result:?}"
        );
    }
    annotate("--namespace=default", key).await.map(drop)
}

async fn use_objects(world: &World) -> anyhow::Result<()> {
    let (session, share) = (world.session(), path(world, "share"));
    fs::create_dir(&share)?;
    let object = |kind: &str, namespace: &str, spec: Value| {
        let metadata = json!({"name": "x", "namespace": namespace});
        json!({"apiVersion": "backup.engenho.io/v1alpha1", "kind": kind, "metadata": metadata, "spec": spec})
    };
    let as_tenant = async |object: Value| session.with_input("create --as=t -f -", &object.to_string()).await;
    let until_reason = async |what: &str, reason: &str| {
        let line = format!("wait {what} --for=jsonpath={{.status.conditions[0].reason}}={reason} --timeout=50s");
        session.ok(&line).await
    };
    let spec = json!({"location": share, "secretRef": {"namespace": "kube-system", "name": "x"}});
    let repository = object("BackupRepository", "", spec);
    for line in [
        "create secret generic x -n kube-system --from-literal=passphrase=secret",
        "create namespace other",
        "create rolebinding t --clusterrole=edit --user=t -n default",
        "create rolebinding t --clusterrole=edit --user=t -n other",
    ] {
        session.ok(line).await?;
    }
    ensure!(as_tenant(repository.clone()).await.is_err());
    session.apply(&[repository]).await?;
    until_reason("backuprepository/x", "Checked").await?;
    let hook = "until rm /data/go; do sleep 1; done; cp -p /data/file /data/dump";
    let hook = format!("pre.hook.backup.velero.io/command={}", json!(["sh", "-c", hook]));
    session
        .ok_all(&["annotate", "pod", "-l", "app=db", "--overwrite", &hook])
        .await?;
    let backup = object("Backup", "default", json!({"repositoryName": "x", "claimName": "data"}));
    eventually("the role edit has the kinds", SOON, async || {
        as_tenant(backup.clone()).await
    })
    .await?;
    let task = eventually("the node has its task", SOON, async || {
        let node = session.ok("get node/n2 -o json").await?.parse::<Value>()?;
        let name = node["metadata"]["annotations"]["engenho.io/backup-task"].as_str();
        let path = format!("/apis/backup.engenho.io/v1alpha1/tasks/{}", name.unwrap_or("none"));
        let line = format!("get --as=system:node:n2 --as-group=system:nodes --raw {path}");
        session.ok(&line).await
    })
    .await?;
    ensure!(task.contains("default/data") && !task.contains("secret"), "{task}");
    shell(world, "touch /data/go").await?;
    until_reason("backup/x", "Completed").await?;

    for namespace in ["other", "default"] {
        let spec = json!({"claimName": "copy", "repositoryName": "x", "sourceClaimName": "data"});
        as_tenant(object("Restore", namespace, spec)).await?;
        let annotations = json!({"volume.kubernetes.io/selected-node": "n2"});
        as_tenant(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": "copy", "namespace": namespace, "annotations": annotations},
            "spec": {
                "accessModes": ["ReadWriteOnce"], "storageClassName": "directory", "resources": {"requests": {"storage": "2Mi"}},
                "dataSourceRef": {"apiGroup": "backup.engenho.io", "kind": "Restore", "name": "x"},
            },
        }))
        .await?;
    }
    until_reason("restore/x -n other", "Failed").await?;
    let failed = session.ok("get restore/x -n other -o json").await?;
    ensure!(failed.contains("no backup of other/data"), "{failed}");
    until_reason("restore/x", "Completed").await?;
    let patch =
        r#"{"spec":{"template":{"spec":{"volumes":[{"name":"data","persistentVolumeClaim":{"claimName":"copy"}}]}}}}"#;
    scale(world, 0).await?;
    session.ok_all(&["patch", "deploy/db", "-p", patch]).await?;
    scale(world, 1).await?;
    expect_restored(world).await
}

/// Returns whether a member holds the passphrase as it holds the files of the cluster's settings.
fn has_passphrase(member: &MemberProcess) -> anyhow::Result<bool> {
    let pid = member.pid().context("the member is not running")?;
    let mut files = fs::read_dir(format!("/proc/{pid}/fd"))?
        .flatten()
        .map(|entry| entry.path());
    Ok(files.any(|file| {
        fs::read_link(&file).is_ok_and(|target| target.to_string_lossy().starts_with("/memfd:"))
            && fs::read(&file).is_ok_and(|content| content.starts_with(b"correct horse"))
    }))
}

/// The node backs up by the cluster's schedule, without its passphrase, and is refused for the claim of another.
async fn schedule_on_node(world: &World) -> anyhow::Result<()> {
    let [control, node] = [&world.cluster.members[0], &world.cluster.members[1]];
    let location = path(world, "repository");
    let schedule = [
        format!("volume-backup-repository={location}"),
        format!("volume-backup-passphrase-file={}", path(world, "passphrase")),
        "volume-backup-interval=3s".to_owned(),
        "volume-backup-keep=1".to_owned(),
        "--no-wait".to_owned(),
    ];
    set_config(control, &schedule.each_ref().map(String::as_str)).await?;
    let scheduled = async || {
        let listed = volume(world, "n1", "backups default/copy -o json").await?.ok()?;
        let backups = listed.parse::<Value>()?["backups"].take();
        ensure!(
            backups[0]["scheduled"] == true && backups[0]["node"] == "n2",
            "{listed}"
        );
        anyhow::Ok(backups[0]["id"].clone())
    };
    let first = eventually("the node has made a scheduled backup", 3 * SOON, &scheduled).await?;
    eventually("its retention has deleted that backup", 3 * SOON, async || {
        ensure!(scheduled().await? != first);
        Ok(())
    })
    .await?;
    ensure!(has_passphrase(control)? && !has_passphrase(node)?);

    let on_n1 = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]});
    let annotations = json!({"pv.kubernetes.io/provisioned-by": "engenho.io/local-path"});
    let objects = [
        json!({"apiVersion": "v1", "kind": "PersistentVolume",
            "metadata": {"name": "foreign", "annotations": annotations},
            "spec": {
                "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Mi"},
                "local": {"path": path(world, "volumes/foreign")},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_n1]}]}},
            },
        }),
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "foreign"}, "spec": {
            "accessModes": ["ReadWriteOnce"], "storageClassName": "", "volumeName": "foreign",
            "resources": {"requests": {"storage": "2Mi"}},
        }}),
    ];
    let session = world.session();
    session.apply(&objects).await?;
    session
        .ok("wait pvc/foreign --for=jsonpath={.status.phase}=Bound --timeout=50s")
        .await?;
    let backup = |claim: &str| json!({"Backup": {"claim": claim, "expected": {}, "may_create": false}});
    for (errand, expected) in [
        (backup("default/copy"), r#"{"Ok":"#),
        (backup("default/foreign"), "not bound to a volume on node n2"),
        (json!({"Restore": "x"}), "no administrator has allowed"),
    ] {
        let socket = foundation::unix_socket::ShortPath::new(node.data_dir(), "volume-backup.sock")?;
        let mut stream = BufReader::new(UnixStream::connect(socket.path()).await?);
        let request = json!({"relay": {"Schedule": [location, errand]}});
        stream.write_all(format!("{request}\n").as_bytes()).await?;
        let mut reply = String::new();
        stream.read_line(&mut reply).await?;
        ensure!(reply.contains(expected), "{reply}");
    }
    Ok(())
}

/// The commands on a node use the schedule's repository through the control member.
async fn command_on_node(world: &World) -> anyhow::Result<()> {
    let node = &world.cluster.members[1];
    let on_node = async |line: &str| {
        let command = node.command(&Vec::from_iter(line.split(' ')));
        engenho_harness::run(command, 3 * SOON).await?.ok()
    };
    let session = world.session();
    session.ok("annotate pv --all engenho.io/backup=false").await?;
    let saved = on_node("volume backup default/copy -o json").await?.parse::<Value>()?;
    let id = saved["backups"][0]["id"].as_str().unwrap_or_default();
    shell(world, "echo newer >/data/file").await?;
    scale(world, 0).await?;
    let kubeconfig = world.cluster.members[0].kubeconfig().display().to_string();
    let line = format!("volume restore default/copy --yes --backup {id} --kubeconfig {kubeconfig}");
    eventually("the claim is restored", SOON, async || on_node(&line).await).await?;
    scale(world, 1).await?;
    expect_restored(world).await?;
    let secrets = session.ok("get secrets -n kube-system -o name").await?;
    ensure!(!secrets.contains("volume-restore-"), "{secrets}");
    volume(world, "n1", "check --read-data").await?.ok().map(drop)
}

fn scenario(class: &str, claims: &[&str]) {
    if Command::new("restic").arg("version").output().is_err() {
        return eprintln!("skipped: restic is not installed");
    }
    on_hosts(&HOSTS, Some(1), async |world: &mut World| {
        with_deadline(start(world, class, claims)).await?;
        with_deadline(back_up(world, claims)).await?;
        with_deadline(overwrite(world)).await?;
        with_deadline(replace_machines(world)).await?;
        with_deadline(recover(world, claims)).await?;
        if class == "sized" {
            with_deadline(move_to_directory(world)).await
        } else {
            with_deadline(forget_elsewhere(world)).await
        }
    });
}

fn path(world: &World, name: &str) -> String {
    world.cluster.root().join(name).display().to_string()
}

/// Runs a command on a member, with the passphrase.
async fn engenho(world: &World, member: &str, line: &str) -> anyhow::Result<CliOutput> {
    let line = format!("{line} --passphrase-file {}", path(world, "passphrase"));
    let command = world.cluster.member(member)?.command(&Vec::from_iter(line.split(' ')));
    engenho_harness::run(command, 3 * SOON).await
}

async fn volume(world: &World, member: &str, line: &str) -> anyhow::Result<CliOutput> {
    engenho(
        world,
        member,
        &format!("volume {line} --repository {}", path(world, "repository")),
    )
    .await
}

async fn shell(world: &World, script: &str) -> anyhow::Result<String> {
    let session = world.session();
    session.ready("app=db", 1).await?;
    session.shell("deploy/db", script).await
}

async fn scale(world: &World, count: usize) -> anyhow::Result<()> {
    let session = world.session();
    session.ok(&format!("scale deploy/db --replicas={count}")).await?;
    session.ready("app=db", count).await.map(drop)
}

async fn start(world: &World, class: &str, claims: &[&str]) -> anyhow::Result<()> {
    fs::write(path(world, "passphrase"), "correct horse\n")?;
    let mut objects = vec![json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "directory"},
        "provisioner": "rancher.io/local-path", "volumeBindingMode": "WaitForFirstConsumer",
        "parameters": {"nodePath": path(world, "volumes")},
    })];
    let (mut pod, mut volumes) = (spec(&["serve"]), Vec::new());
    for name in claims {
        let (mode, list, key) = match *name {
            "raw" => ("Block", "volumeDevices", "devicePath"),
            _ => ("Filesystem", "volumeMounts", "mountPath"),
        };
        objects.push(
            json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": {
                "accessModes": ["ReadWriteOnce"], "storageClassName": class, "volumeMode": mode,
                "resources": {"requests": {"storage": "2Mi"}},
            }}),
        );
        pod["containers"][0][list] = json!([{"name": name, key: if *name == "raw" { "/dev/raw" } else { "/data" }}]);
        volumes.push(json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    }
    pod["volumes"] = volumes.into();
    let mut db = deployment("db", 1, &pod);
    db["spec"]["template"]["metadata"]["annotations"] = json!({
        "pre.hook.backup.velero.io/command": r#"["cp", "-p", "/data/file", "/data/dump"]"#,
        "post.hook.backup.engenho.io/command": r#"["rm", "/data/dump"]"#,
    });
    objects.push(db);
    world.session().ok("cordon n1").await?;
    world.session().apply(&objects).await?;
    let write = "echo saved >/data/file && chown 7:8 /data/file && dd if=/data/file of=/dev/raw conv=fsync";
    shell(world, write).await.map(drop)
}

async fn back_up(world: &World, claims: &[&str]) -> anyhow::Result<()> {
    volume(world, "n2", "backup --all").await?.ok()?;
    shell(world, "test ! -e /data/dump").await?;
    for line in [
        "check --read-data",
        "restore latest --tag claim=default/data --target out",
    ] {
        let mut restic = tokio::process::Command::new("restic");
        restic.args(["--no-cache", "--repo=repository", "--password-file=passphrase"]);
        let output = restic
            .args(line.split(' '))
            .current_dir(world.cluster.root())
            .output()
            .await?;
        ensure!(output.status.success(), "{output:?}");
    }
    ensure!(fs::read(path(world, "out/default/data/dump"))? == b"saved\n");
    let rehearsal = volume(world, "n2", "rehearse default/data -o json").await?.ok()?;
    ensure!(rehearsal.parse::<Value>()?["recorded"] == true, "{rehearsal}");
    until_backed_up(world, "n2", claims).await
}

/// Waits until the status of `n1` shows a backup of each claim by this node.
async fn until_backed_up(world: &World, node: &str, claims: &[&str]) -> anyhow::Result<()> {
    eventually("the status shows the backups", 3 * SOON, async || {
        let status = world.cluster.members[0].cli(&["status", "-o", "json"]).await?.ok()?;
        let records = serde_json::from_str::<Value>(&status)?["volumeBackups"].take();
        let is_saved = |index: usize| records[index]["node"] == node && records[index]["last"].is_object();
        ensure!((0..claims.len()).all(is_saved), "{records}");
        Ok(())
    })
    .await
}

async fn expect_restored(world: &World) -> anyhow::Result<()> {
    let found = shell(world, "cat /data/file /data/dump; stat -c %u:%g /data/file").await?;
    ensure!(found.trim() == "saved\nsaved\n7:8", "{found}");
    Ok(())
}

async fn overwrite(world: &World) -> anyhow::Result<()> {
    let line = format!(
        "restore default/data --kubeconfig {}",
        world.cluster.members[1].kubeconfig().display()
    );
    let listed = volume(world, "n2", "backups default/data -o json")
        .await?
        .ok()?
        .parse::<Value>()?;
    let id = listed["backups"][0]["id"].as_str().unwrap_or_default();
    let unnamed = format!("{line} --yes");
    let line = format!("{line} --backup {id}");
    let forced = format!("{line} --yes");
    shell(world, "echo newer >/data/file").await?;
    let refusal = volume(world, "n2", &forced).await?.refused(4)?;
    ensure!(refusal.contains("uses its volume"), "{refusal}");
    ensure!(refusal.contains("pod db-"), "{refusal}");
    shell(world, "grep newer /data/file").await?;
    let elsewhere = format!("volume backup default/data --repository {}", path(world, "other"));
    engenho(world, "n2", &elsewhere).await?.ok()?;
    scale(world, 0).await?;
    eventually("only --yes is missing", SOON, async || {
        let refusal = volume(world, "n2", &line).await?.refused(4)?;
        ensure!(refusal.contains("has data"), "{refusal}");
        Ok(())
    })
    .await?;
    let refusal = volume(world, "n2", &unnamed).await?.refused(1)?;
    ensure!(refusal.contains("in another repository"), "{refusal}");
    let restored = volume(world, "n2", &forced).await?.ok()?;
    ensure!(restored.contains("`engenho volume undelete "), "{restored}");
    scale(world, 1).await?;
    expect_restored(world).await
}

async fn move_to_directory(world: &World) -> anyhow::Result<()> {
    let line = ["volume", "move", "default/data", "--storage-class", "directory"];
    let member = &world.cluster.members[0];
    let refusal = member.cli(&line).await?.refused(4)?;
    ensure!(refusal.contains("pods use it (db-"), "{refusal}");
    scale(world, 0).await?;
    engenho_harness::run(member.command(&line), 3 * SOON).await?.ok()?;
    scale(world, 1).await?;
    let found = shell(world, "cat /data/file; stat -c %u:%g /data/file").await?;
    ensure!(found.trim() == "saved\n7:8", "{found}");
    Ok(())
}

/// Destroys both machines with their disks, and restores the cluster on a new `n1`.
async fn replace_machines(world: &mut World) -> anyhow::Result<()> {
    let file = path(world, "cluster.snapshot");
    world.session().ok("uncordon n1").await?;
    engenho(world, "n1", &format!("snapshot save {file}")).await?.ok()?;
    world.cluster.kill_all().await?;
    for host in world.ground.hosts() {
        world.ground.power_off(host)?;
        fs::remove_dir_all(&host.data_dir)?;
        world.ground.power_on(host)?;
    }
    if fs::exists(path(world, "volumes"))? {
        fs::remove_dir_all(path(world, "volumes"))?;
    }
    engenho(
        world,
        "n1",
        &format!("snapshot restore {file} --yes --keep-credentials"),
    )
    .await?
    .ok()?;
    let member = &mut world.cluster.members[0];
    member.up()?;
    member.ready(READY).await?;
    for image in [&world.images.archive, &world.images.layout] {
        member.cli(&["image", "import", &image.to_string_lossy()]).await?.ok()?;
    }
    Ok(())
}

async fn recover(world: &mut World, claims: &[&str]) -> anyhow::Result<()> {
    eventually("claims on a dead node fail the restore", 3 * SOON, async || {
        let failure = volume(world, "n1", "restore --all").await?.refused(1)?;
        ensure!(
            failure.contains("default/data") && failure.contains("engenho expel"),
            "{failure}"
        );
        Ok(())
    })
    .await?;
    world.cluster.members[0]
        .cli(&["expel", "n2", "--force", "--disk-is-safe"])
        .await?
        .ok()?;
    world.session().ok("wait node/n2 --for=delete --timeout=50s").await?;
    volume(world, "n1", "restore --all").await?.ok()?;
    // Spares the wait for the garbage collector.
    world
        .session()
        .ok("delete pod --field-selector=spec.nodeName=n2 --force")
        .await?;
    expect_restored(world).await?;
    if claims.contains(&"raw") {
        shell(world, "head -c 6 /dev/raw | cmp - /data/file").await?;
    }

    // The pod already waits for the deleted claim.
    scale(world, 0).await?;
    world.session().ok("delete pvc data").await?;
    world.session().ok("scale deploy/db --replicas=1").await?;
    volume(world, "n1", "restore default/data").await?.ok()?;
    expect_restored(world).await?;

    let refusal = volume(world, "n1", "backup default/data").await?.refused(1)?;
    ensure!(refusal.contains("may still run on n2"), "{refusal}");
    volume(world, "n1", "backup --all --take-over").await?.ok()?;

    let schedule = [
        format!("volume-backup-repository={}", path(world, "repository")),
        format!("volume-backup-passphrase-file={}", path(world, "passphrase")),
        "volume-backup-interval=2s".to_owned(),
    ];
    let member = &world.cluster.members[0];
    let without_flags = ["volume", "restore", "default/data", "--from", "default/absent"];
    let refusal = member.cli(&without_flags).await?.refused(2)?;
    ensure!(refusal.contains("no backup schedule"), "{refusal}");
    set_config(member, &schedule.each_ref().map(String::as_str)).await?;
    until_backed_up(world, "n1", claims).await?;
    eventually("the schedule has made a backup", 3 * SOON, async || {
        let listed = volume(world, "n1", "backups default/data").await?.ok()?;
        ensure!(listed.contains("scheduled"), "{listed}");
        Ok(())
    })
    .await?;
    // Only the schedule's repository can tell that the claim has no backup.
    let failure = world.cluster.members[0].cli(&without_flags).await?.refused(1)?;
    ensure!(failure.contains("no backup of default/absent"), "{failure}");
    Ok(())
}

/// Makes two backups in another repository than that of the schedule, and deletes the newer.
async fn forget_elsewhere(world: &mut World) -> anyhow::Result<()> {
    let unset = ["config", "unset", "volume-backup-interval"];
    world.cluster.members[0].cli(&unset).await?.ok()?;
    eventually("the kubelet has started", SOON, async || shell(world, "true").await).await?;
    eventually("a backup that the restart interrupted is done", SOON, async || {
        let line = "get node/n1 -o jsonpath={.metadata.annotations}";
        let annotations = world.session().ok(line).await?;
        let is_idle = annotations.contains(r#"intervalSeconds\":86400"#) && annotations.contains(r#"order\":null"#);
        ensure!(is_idle, "{annotations}");
        Ok(())
    })
    .await?;
    let (member, other) = (&world.cluster.members[0], path(world, "third"));
    let line = format!("volume backup default/data -o json --repository {other}");
    let back_up = async || {
        let saved = engenho(world, "n1", &line).await?.ok()?.parse::<Value>()?;
        anyhow::Ok(saved["backups"][0]["id"].as_str().unwrap_or_default().to_owned())
    };
    let (earlier, id) = (back_up().await?, back_up().await?);
    let until_last = async |id: &str| {
        eventually("the status and the leader's ledger have the backup", SOON, async || {
            let status = member.cli(&["status", "-o", "json"]).await?.ok()?.parse::<Value>()?;
            ensure!(status["volumeBackups"][0]["last"]["id"] == id, "{status}");
            let volumes = world.session().ok("get pv -o json").await?;
            ensure!(volumes.contains(id), "{volumes}");
            Ok(())
        })
        .await
    };
    until_last(&id).await?;
    let forgotten = engenho(world, "n1", &format!("volume forget {id} --yes --repository {other}")).await?;
    let said = &forgotten.stderr;
    ensure!(
        said.contains("is the newest backup of default/data") && !said.contains("LAST BACKUP"),
        "{said}"
    );
    forgotten.ok()?;
    until_last(&earlier).await?;
    let line = format!("volume forget {earlier} --yes --repository {other}");
    let refusal = engenho(world, "n1", &line).await?.refused(4)?;
    ensure!(refusal.contains("--allow-last"), "{refusal}");

    let refusal = member
        .cli(&["volume", "restore", "default/data", "--yes"])
        .await?
        .refused(1)?;
    ensure!(refusal.contains("pass its --repository"), "{refusal}");
    Ok(())
}
