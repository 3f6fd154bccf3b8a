//! Every verb of kubectl on every kind that a new cluster serves, through a worker: it has no replica, so each request
//! crosses the mesh.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::{Cluster, Kubectl, eventually};

use crate::support::{SETTLED, binary, side_by_side};

const NAMESPACE: &str = "verbs";
/// An older kubectl describes kinds such as IPAddress through beta versions, which upstream does not serve by default either.
const KUBECTL_MINOR_MIN: u32 = 34;
/// One object of each kind: the built-in ones, and the custom resources of Gateway API, volume snapshots, Helm and backups.
const KINDS: [&str; 6] = [
    include_str!("../kinds.yaml"),
    include_str!("../newer_kinds.yaml"),
    include_str!("../gateway_kinds.yaml"),
    include_str!("../snapshot_kinds.yaml"),
    include_str!("../helm_kinds.yaml"),
    include_str!("../backup_kinds.yaml"),
];
/// Kinds that need `kubectl replace --force`, because fields that the server filled in are immutable.
const REPLACED_BY_FORCE: [&str; 3] = ["Job", "Pod", "Volume"];
const SCALED: [&str; 4] = ["Deployment", "ReplicaSet", "ReplicationController", "StatefulSet"];

/// One object from [`KINDS`].
struct Object {
    kind: String,
    api_version: String,
    name: String,
    manifest: String,
}

impl Object {
    fn all() -> anyhow::Result<Vec<Self>> {
        let documents = KINDS
            .iter()
            .flat_map(|file| file.split("\n---\n"))
            .filter(|text| !text.starts_with('#'));
        documents.map(Self::read).collect()
    }

    /// Parses a manifest, relying on it having one field per line.
    fn read(manifest: &str) -> anyhow::Result<Self> {
        let field = |start: &str| {
            let line = manifest.lines().find_map(|line| line.strip_prefix(start));
            line.map(|text| text.trim().to_owned())
                .with_context(|| format!("no {start} in\n{manifest}"))
        };
        Ok(Self {
            kind: field("kind:")?,
            api_version: field("apiVersion:")?,
            name: field("  name:")?,
            manifest: format!("{manifest}\n"),
        })
    }

    /// Returns the fully qualified resource name, such as `Deployment.v1.apps`.
    fn resource(&self) -> String {
        match self.api_version.split_once('/') {
            Some((group, version)) => format!("{}.{version}.{group}", self.kind),
            None => format!("{}.{}.", self.kind, self.api_version),
        }
    }

    /// Returns the kind in the format of `--prune-allowlist`.
    fn pruned(&self) -> String {
        let core = if self.api_version.contains('/') { "" } else { "core/" };
        format!("{core}{}/{}", self.api_version, self.kind)
    }
}

#[test]
#[ignore = "runs kubectl about 2,000 times; `.ci/extended clients` runs it"]
fn every_kubectl_verb_works_on_every_kind() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        cluster.add(&["--kubernetes-version=1.37"]).await?;
        let cache = cluster.root().join("kubectl-cache");
        let Some(kubectl) = Kubectl::all(&cache).into_iter().next() else {
            eprintln!(
                "skipped: there is no kubectl in PATH or ENGENHO_KUBECTL; scripts/install-test-tools.sh gets one"
            );
            return cluster.finish().await;
        };
        let minor = minor_version(&kubectl, &cluster.members[0].kubeconfig()).await?;
        if minor < KUBECTL_MINOR_MIN {
            eprintln!(
                "skipped: kubectl 1.{minor} is too old for some kinds; scripts/install-test-tools.sh gets a newer one"
            );
            return cluster.finish().await;
        }
        let shape = ["formation", "set", "--voters", "1", "--standbys", "0"];
        cluster.members[0].cli(&shape).await?.ok()?;
        cluster.grow(1).await?;
        let status = cluster.settled(SETTLED).await?;
        let worker = status.names_of("worker").first().map(|name| (*name).to_owned());
        let member = cluster.member(&worker.context("there is no worker")?)?;
        let config = member.kubeconfig();
        kubectl.ok(&config, &["create", "namespace", NAMESPACE]).await?;
        let objects = Object::all()?;
        every_kind_is_there(&kubectl, member, &objects).await?;
        for object in &objects {
            verbs(&kubectl, member, object)
                .await
                .with_context(|| format!("{} {}", object.resource(), object.name))?;
        }
        prune(&kubectl, member, &objects).await?;
        cluster.finish().await
    });
}

async fn minor_version(kubectl: &Kubectl, config: &Path) -> anyhow::Result<u32> {
    let text = kubectl.ok(config, &["version", "--client", "-o", "json"]).await?;
    let version: serde_json::Value = serde_json::from_str(&text)?;
    let minor = version["clientVersion"]["minor"].as_str().context(text)?;
    Ok(minor.trim_end_matches('+').parse()?)
}

/// Checks that there is an object of every kind that the server serves.
async fn every_kind_is_there(
    kubectl: &Kubectl,
    member: &engenho_harness::MemberProcess,
    objects: &[Object],
) -> anyhow::Result<()> {
    let args = ["api-resources", "--verbs=create,update,patch,delete", "--no-headers"];
    let served = kubectl.ok(&member.kubeconfig(), &args).await?;
    let kinds: BTreeSet<&str> = served
        .lines()
        .filter_map(|line| line.split_whitespace().last())
        .collect();
    let mut tried: BTreeSet<&str> = objects.iter().map(|object| object.kind.as_str()).collect();
    // Only the leader creates these.
    tried.insert("DeletedClaim");
    // The leader undoes and deletes one that no command renews.
    tried.insert("VolumeSwitch");
    let missing: Vec<_> = kinds.difference(&tried).collect();
    ensure!(
        missing.is_empty() && kinds.len() > 50,
        "not tried: {missing:?} of\n{served}"
    );
    Ok(())
}

async fn verbs(kubectl: &Kubectl, member: &engenho_harness::MemberProcess, object: &Object) -> anyhow::Result<()> {
    let config = member.kubeconfig();
    let (resource, name) = (object.resource(), object.name.as_str());
    let on = async |verb: &[&str], more: &[&str]| {
        let args = [verb, &[resource.as_str(), name], more, &["-n", NAMESPACE]].concat();
        kubectl.ok(&config, &args).await
    };
    let from = async |args: &[&str]| {
        kubectl
            .with_input(&config, &[args, &["-f", "-"]].concat(), &object.manifest)
            .await
    };
    let get = async |output: &str| on(&["get"], &["-o", output]).await;

    from(&["create"]).await?;
    for (output, part) in [
        ("wide", "NAME"),
        ("yaml", "uid:"),
        ("name", name),
        ("jsonpath={.metadata.name}", name),
    ] {
        let text = get(output).await?;
        ensure!(text.contains(part), "get -o {output} printed no {part}:\n{text}");
    }
    let described = on(&["describe"], &[]).await?;
    ensure!(described.contains(name), "describe printed\n{described}");
    let version = format!("--api-version={}", object.api_version);
    let explained = kubectl.ok(&config, &["explain", &object.kind, &version]).await?;
    ensure!(explained.contains("FIELDS:"), "explain printed\n{explained}");
    on(&["label"], &["labelled=x"]).await?;
    on(&["annotate"], &["annotated=x"]).await?;
    let patches = [
        ("--type=strategic", r#"{"metadata":{"labels":{"strategic":"x"}}}"#),
        ("--type=merge", r#"{"metadata":{"labels":{"merge":"x"}}}"#),
        (
            "--type=json",
            r#"[{"op":"add","path":"/metadata/labels/json","value":"x"}]"#,
        ),
    ];
    for (kind, patch) in patches {
        // Custom resources and engenho's own kinds have no strategic merge patch.
        let is_custom = [".engenho.io/", "gateway.", "snapshot.", "helm."]
            .iter()
            .any(|part| object.api_version.contains(part));
        let is_unsupported = kind == "--type=strategic" && is_custom;
        let kind = if is_unsupported { "--type=merge" } else { kind };
        on(&["patch"], &[kind, "-p", patch]).await?;
    }
    from(&["apply", "--server-side", "--force-conflicts"]).await?;
    on(&["edit"], &[]).await?;
    let state = "jsonpath={.metadata.annotations.stage} {.metadata.annotations.annotated} {.metadata.labels.labelled} \
                 {.metadata.labels.strategic} {.metadata.labels.merge} {.metadata.labels.json}";
    let state = get(state).await?;
    ensure!(state == "after-edit x x x x x", "after all changes: {state}");
    if object.kind == "Deployment" {
        // The edited annotation raises the generation. The controller's status write would conflict with `replace`.
        eventually("the edit is observed", SETTLED, async || {
            let both = get("jsonpath={.metadata.generation}/{.status.observedGeneration}").await?;
            let (generation, observed) = both.split_once('/').context("no generations")?;
            ensure!(generation == observed, "{both}");
            Ok(())
        })
        .await?;
    }
    let force: &[&str] = match REPLACED_BY_FORCE.contains(&object.kind.as_str()) {
        true => &["replace", "--force", "--grace-period=0"],
        false => &["replace"],
    };
    from(force).await?;
    // `kubectl diff` exits with 0 if there is no difference.
    from(&["diff"]).await?;
    if SCALED.contains(&object.kind.as_str()) {
        on(&["scale"], &["--replicas=2"]).await?;
        ensure!(
            get("jsonpath={.spec.replicas}").await? == "2",
            "the object was not scaled"
        );
    }
    from(&["apply"]).await?;
    on(&["delete"], &["--timeout=30s"]).await?;
    let args = ["get", &resource, name, "-n", NAMESPACE, "--ignore-not-found"];
    ensure!(
        kubectl.ok(&config, &args).await?.is_empty(),
        "the object was not deleted"
    );
    Ok(())
}

/// Applies all objects, then checks that `apply --prune` with one of them deletes all the others.
async fn prune(kubectl: &Kubectl, member: &engenho_harness::MemberProcess, objects: &[Object]) -> anyhow::Result<()> {
    let config = member.kubeconfig();
    // An APIService without a backend would make kubectl's discovery incomplete.
    let objects: Vec<&Object> = objects.iter().filter(|object| object.kind != "APIService").collect();
    let manifests: Vec<&str> = objects.iter().map(|object| object.manifest.as_str()).collect();
    kubectl
        .with_input(&config, &["apply", "-f", "-"], &manifests.join("---\n"))
        .await?;
    let allowed: Vec<String> = objects
        .iter()
        .map(|object| format!("--prune-allowlist={}", object.pruned()))
        .collect();
    let mut args = vec!["apply", "--prune", "-l", "verbs=test", "-f", "-"];
    args.extend(allowed.iter().map(String::as_str));
    let one = objects.first().context("the file is empty")?;
    kubectl.with_input(&config, &args, &one.manifest).await?;
    let mut resources: Vec<String> = objects.iter().map(|object| object.resource()).collect();
    resources.sort();
    let resources = resources.join(",");
    eventually("only one object is left", Duration::from_secs(30), async || {
        let args = ["get", &resources, "-l", "verbs=test", "-A", "-o", "name"];
        let left = kubectl.ok(&config, &args).await?;
        ensure!(left.trim() == format!("configmap/{}", one.name), "left:\n{left}");
        Ok(())
    })
    .await
}
