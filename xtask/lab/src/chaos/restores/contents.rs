//! The namespace that is restored: its workloads, random changes to it, and a record of its objects and files.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use engenho_harness::volumes::{claim, mount_claim};
use engenho_harness::{Kubectl, images};
use rand::prelude::*;
use serde_json::{Value, json};

use crate::chaos::workload::{collection, create_all, deployment, service};
use crate::chaos::world::{World, until};

pub(super) const NAMESPACE: &str = "shop";
/// Each class has a claim and a Deployment of its name.
const CLASSES: [&str; 3] = ["local-path", "sized", "replicated"];
const KINDS: &str = "configmaps,secrets,serviceaccounts,services,deployments,persistentvolumeclaims";
const REVISION: &str = "deployment.kubernetes.io/revision";
/// Prints a line of attributes for each entry, and one with the time and checksum of each file.
const LIST_FILES: &str = r#"find . -path ./lost+found -prune -o -print | while read -r path; do
    echo "$path=$(stat -c '%F %a %u:%g %N' "$path")"
    if [ -f "$path" ] && [ ! -L "$path" ]; then echo "$path contents=$(stat -c %Y "$path") $(sha256sum <"$path")"; fi
done"#;

/// The objects and files of a namespace, by name.
pub(super) struct Contents(BTreeMap<String, String>);

impl Contents {
    /// Reads a namespace, once its pods run.
    pub(super) async fn read(world: &World, namespace: &str) -> anyhow::Result<Self> {
        let mut entries = BTreeMap::new();
        for class in CLASSES {
            let listed = shell(world, namespace, class, LIST_FILES).await?;
            let lines = listed.lines().filter_map(|line| line.split_once('='));
            entries.extend(lines.map(|(path, facts)| (format!("{class}: {path}"), facts.to_owned())));
        }
        let list: Value = serde_json::from_str(&kubectl(world, namespace, &["get", KINDS, "-ojson"]).await?)?;
        for object in list["items"].as_array().context("the list has no items")? {
            // A restore from the kit rotates the CA.
            if object["metadata"]["name"] != "kube-root-ca.crt" {
                let name = format!("{} {}", object["kind"], object["metadata"]["name"]);
                entries.insert(name, declared(object.clone()).to_string());
            }
        }
        Ok(Self(entries))
    }

    /// Fails unless a namespace has exactly these contents. The first answer counts: no pod may see other data.
    pub(super) async fn require_in(&self, world: &World, namespace: &str) -> anyhow::Result<()> {
        let (expected, found) = (&self.0, Self::read(world, namespace).await?.0);
        let surplus = found.keys().filter(|name| !expected.contains_key(*name));
        let differing = (expected.keys().chain(surplus)).filter(|name| expected.get(*name) != found.get(*name));
        let describe = |name| {
            format!(
                "{name}\n  expected {:?}\n  found {:?}",
                expected.get(name),
                found.get(name)
            )
        };
        let differences: Vec<String> = differing.map(describe).collect();
        ensure!(
            differences.is_empty(),
            "{namespace} differs:\n{}",
            differences.join("\n")
        );
        println!("  {namespace} has its {} entries", found.len());
        Ok(())
    }
}

/// Removes the fields that the cluster assigns.
fn declared(mut object: Value) -> Value {
    let is_claim = object["kind"] == "PersistentVolumeClaim";
    let is_restored = object["spec"]["dataSourceRef"]["kind"] == "Restore";
    let mut remove = |pointer: &str, is_assigned: &dyn Fn(&str) -> bool| {
        if let Some(fields) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
            fields.retain(|name, _| !is_assigned(name));
        }
    };
    remove("", &|name| name == "status");
    remove("/metadata", &|name| !["labels", "annotations"].contains(&name));
    remove("/metadata/annotations", &|name| {
        name == REVISION || is_claim && name.contains(".io/")
    });
    remove("/spec", &|name| {
        ["clusterIP", "clusterIPs", "volumeName"].contains(&name)
    });
    remove("/spec", &|name| is_restored && name.starts_with("dataSource"));
    object
}

async fn kubectl(world: &World, namespace: &str, args: &[&str]) -> anyhow::Result<String> {
    let kubectl = Kubectl::all(&world.root.join("kubectl")).pop();
    let kubectl = kubectl.context("kubectl not found; install it")?;
    let args = [&["-n", namespace], args].concat();
    until("kubectl succeeds", async || {
        kubectl.ok(&world.any()?.member.kubeconfig(), &args).await
    })
    .await
}

/// Runs a script in the claim of a class.
async fn shell(world: &World, namespace: &str, class: &str, script: &str) -> anyhow::Result<String> {
    let (target, script) = (format!("deployment/{class}"), format!("cd /data\n{script}"));
    kubectl(
        world,
        namespace,
        &["exec", &target, "--", images::BUSYBOX, "sh", "-ec", &script],
    )
    .await
}

/// Creates the namespace, with a claim and a pod in each class.
pub(super) async fn deploy(world: &World) -> anyhow::Result<()> {
    let namespace = json!({"metadata": {"name": NAMESPACE}});
    world.create("/api/v1/namespaces", &namespace).await?;
    for class in CLASSES {
        let mut user = deployment(class, 1, json!({}));
        user["spec"]["strategy"] = json!({"type": "Recreate"});
        mount_claim(&mut user["spec"]["template"]["spec"], class, "/data");
        create_all(world, NAMESPACE, &[claim(class, class, "32Mi"), user]).await?;
    }
    Ok(())
}

/// Creates, changes and deletes some objects and files. Their names are few, so that rounds meet the same ones.
pub(super) async fn change(world: &World, rng: &mut StdRng) -> anyhow::Result<()> {
    for _ in 0..12 {
        let (name, value) = (format!("o{}", rng.random_range(0..3)), rng.random::<u32>().to_string());
        let key = format!("k{}", rng.random_range(0..3));
        let mut object = match rng.random_range(0..4) {
            0 => json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {&key: value}}),
            1 => json!({"apiVersion": "v1", "kind": "Secret", "stringData": {&key: value}}),
            2 => service(&name),
            _ => deployment(&name, 0, json!({"env": [{"name": key, "value": value}]})),
        };
        object["metadata"] = json!({"name": name, "labels": {&key: value}, "annotations": {&key: value}});
        let collection = collection(NAMESPACE, &object);
        let path = format!("{collection}/{name}");
        if rng.random_bool(0.4) {
            world.delete(&path).await?;
        }
        if rng.random_bool(0.7) {
            world.create(&collection, &object).await?;
            let patch = async || world.api()?.merge_patch(&path, &object).await?.want(200);
            until(&format!("{path} is changed"), patch).await?;
        }
    }
    for class in CLASSES {
        let script: Vec<String> = (0..8).map(|_| file_change(rng)).collect();
        shell(world, NAMESPACE, class, &script.join("\n")).await?;
    }
    Ok(())
}

fn file_change(rng: &mut StdRng) -> String {
    let folder = format!("d{}", rng.random_range(0..3));
    let path = format!("{folder}/f{}", rng.random_range(0..3));
    let bytes = rng.random_range(0..1 << 20);
    let change = match rng.random_range(0..10) {
        0 => format!("rm -r {folder}"),
        1 => format!("rm -f {path}"),
        2 => format!("ln -sf missing-{bytes} {path}.link"),
        3 => format!(
            "touch {path}; chown {bytes}:7 {path}; chmod {:o} {path}",
            bytes % 0o1000
        ),
        // Keeps the size of an existing file.
        4 | 5 => format!("head -c 64 /dev/urandom 1<>{path}"),
        _ => format!("head -c {bytes} /dev/urandom >{path}"),
    };
    format!("mkdir -p {folder}; {change}")
}
