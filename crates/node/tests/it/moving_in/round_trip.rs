//! The steps of docs/MOVING-IN.md on one machine, from a stand-in for k3s and back to upstream Kubernetes.
//!
//! `source.sh` fills the source, and names the variables that give it real manifests and charts.

use std::os::unix::fs::PermissionsExt;

use anyhow::ensure;
use engenho_harness::images::{self, Images};
use engenho_harness::{Cluster, ClusterBuilder, MemberProcess, NetnsTestbed, eventually, web};
use serde_json::Value;

use super::upstream::{self, FIXTURES, SERVICE_CIDR, Upstream, shell};
use super::{contains, import, objects, pass};
use crate::support::{HANG, READY, binary, large};

#[test]
#[ignore = "needs upstream's control plane, Helm and PostgreSQL; `.ci/extended moving` runs it"]
fn cluster_moves_in_and_out_with_its_releases_webhooks_and_rows() {
    if let Some(reason) = upstream::missing().or_else(crate::pods::missing) {
        return eprintln!("skipped: {reason}");
    }
    let images = images::make(env!("CARGO_TARGET_TMPDIR").as_ref()).unwrap();
    let mut cluster = Cluster::empty(binary()).unwrap();
    // PostgreSQL does not run as root.
    std::fs::set_permissions(cluster.root(), PermissionsExt::from_mode(0o711)).unwrap();
    let hosts = NetnsTestbed::new(1, cluster.root()).unwrap();
    let outside = hosts.outside().clone();
    let test = move || {
        large(async move || {
            Box::pin(move_in(&mut cluster, &hosts, &images)).await?;
            Box::pin(move_out(&cluster)).await?;
            cluster.kill_all().await?;
            hosts.remove()?;
            images.remove()?;
            cluster.finish().await
        });
        Ok(())
    };
    outside.run(test).unwrap();
}

async fn move_in(cluster: &mut Cluster, hosts: &NetnsTestbed, images: &Images) -> anyhow::Result<()> {
    let address = hosts.host("n1")?.address;
    let mut source = Upstream::start(&cluster.root().join("source")).await?;
    shell(&source.admin, &format!("sh \"$FIXTURES/source.sh\" {address}")).await?;
    // The source must stand still for the comparison.
    source.controllers.kill().await?;

    let preview = import(&cluster.next_member(), &source.reader, "--dry-run")
        .await?
        .ok()?;
    eprintln!("{preview}");
    contains(preview, &format!("--service-cidr {SERVICE_CIDR}"))?;
    let other_range = Cluster::found(binary()).await?;
    contains(
        import(&other_range.members[0], &source.reader, "--yes")
            .await?
            .refused(4)?,
        "--service-cidr",
    )?;
    other_range.finish().await?;

    ClusterBuilder::on(hosts)
        .flags(["--service-cidr", SERVICE_CIDR])
        .grow(cluster, 1)
        .await?;
    let member = &mut cluster.members[0];
    let before = objects::read(&source.api).await?;
    let report = pass(member, &source.reader).await?;
    ensure!(report["distribution"] == "k3s", "{report}");
    let mut imported = objects::read(&member.api()?).await?;
    // The target keeps its own record of the StorageClasses that it has created.
    let system = imported.entry(("namespaces".into(), "kube-system".into())).or_default();
    system["metadata"]["annotations"].take();
    objects::require_present(&before, &imported, &report)?;
    objects::require_only_listed_changes(&before, &imported, &report, &[".metadata.resourceVersion"])?;
    let again = &pass(member, &source.reader).await?["pass"];
    ensure!(
        ["created", "updated", "removed"].iter().all(|count| again[count] == 0),
        "{again}"
    );
    ensure!(objects::read(&source.api).await? == before, "the source has changed");
    let running = shell(
        &member.kubeconfig(),
        "kubectl get pods -A; kubectl -n kube-system get deploy,ds,helmcharts",
    )
    .await?;
    ensure!(running.is_empty(), "{running}");

    drop(source);
    start_kubelet(member, images).await?;
    eprintln!("{}", member.cli(&["import", "finish", "--yes"]).await?.ok()?);
    shell(&member.kubeconfig(), "sh \"$FIXTURES/check.sh\"").await?;
    eventually("the Ingress is served", HANG, async || {
        web::expect((address, 80).into(), "shop.example", 200).await
    })
    .await?;
    objects::require_present(&before, &objects::read(&member.api()?).await?, &report)?;
    shell(&member.kubeconfig(), "sh \"$FIXTURES/releases.sh\"")
        .await
        .map(drop)
}

/// Restarts the member with a runtime and on another API port, as a user does once the source has stopped.
async fn start_kubelet(member: &mut MemberProcess, images: &Images) -> anyhow::Result<()> {
    member.stop(HANG).await?;
    member.runtime = "embedded".to_owned();
    member.addresses.api.set_port(member.addresses.api.port() + 1);
    member.flags.push(format!("--kubelet-config={FIXTURES}/kubelet.yaml"));
    member.up()?;
    member.ready(READY).await?;
    member
        .cli(&["image", "import", &images.archive.to_string_lossy()])
        .await?
        .ok()
        .map(drop)
}

async fn move_out(cluster: &Cluster) -> anyhow::Result<()> {
    let (member, root) = (&cluster.members[0], cluster.root().join("upstream"));
    let upstream = Upstream::start(&root).await?;
    let output = member
        .cli(&[
            "export",
            "-o",
            "json",
            "--out",
            &root.join("manifests").to_string_lossy(),
        ])
        .await?;
    let report: Value = serde_json::from_str(&output.ok()?)?;
    shell(&upstream.admin, "sh \"$FIXTURES/apply.sh\"").await?;
    let (ours, theirs) = (
        objects::read(&member.api()?).await?,
        objects::read(&upstream.api).await?,
    );
    objects::require_only_listed_changes(&ours, &theirs, &report, &[".metadata", ".status"])?;
    shell(&upstream.admin, "sh \"$FIXTURES/releases.sh\"").await.map(drop)
}
