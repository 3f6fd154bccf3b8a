//! Cluster lifecycle: data of earlier releases, upgrades, snapshots, full disks and damaged files.

mod damage;
mod fixtures;
mod full_disk;
mod hung_disk;
mod kubernetes;
mod s3;
mod signed_upgrades;
mod snapshots;
mod upgrades;

use anyhow::{Context, ensure};
use engenho_etcd_wire::etcdserverpb as pb;
use engenho_harness::{MemberProcess, eventually};
use serde_json::json;

use crate::support::{READY, cli_json};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const WIDGETS: &str = "/apis/example.test/v1/widgets";
const LEASE: i64 = 77;

/// Stores a Secret, a custom resource and an etcd key with a lease.
async fn populate(member: &MemberProcess) -> anyhow::Result<()> {
    let api = member.api()?;
    let secret = json!({"metadata": {"name": "payroll"}, "stringData": {"password": "hunter2"}});
    api.post(SECRETS, &secret).await?.want(201)?;
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let crd = json!({"metadata": {"name": "widgets.example.test"}, "spec": {
        "group": "example.test", "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
    }});
    api.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &crd)
        .await?
        .want(201)?;
    let widget =
        json!({"apiVersion": "example.test/v1", "kind": "Widget", "metadata": {"name": "w"}, "spec": {"size": 3}});
    eventually("the CRD is served", READY, async || {
        api.post(WIDGETS, &widget).await?.want(201)
    })
    .await?;
    let grant = pb::LeaseGrantRequest {
        id: LEASE,
        ttl: 9_000_000_000,
    };
    pb::lease_client::LeaseClient::new(member.etcd()?)
        .lease_grant(grant)
        .await?;
    let put = pb::PutRequest {
        key: "leased".into(),
        value: "kept".into(),
        lease: LEASE,
        ..Default::default()
    };
    pb::kv_client::KvClient::new(member.etcd()?).put(put).await?;
    Ok(())
}

/// Checks that everything from [`populate`] is present, and that the chain verifies.
async fn verify(member: &MemberProcess) -> anyhow::Result<()> {
    let api = member.api()?;
    let get = async |path: String| eventually(&path, READY, async || api.get(&path).await?.want(200)?.json()).await;
    ensure!(get(format!("{SECRETS}/payroll")).await?["data"]["password"] == "aHVudGVyMg==");
    ensure!(get(format!("{WIDGETS}/w")).await?["spec"]["size"] == 3);
    let range = pb::RangeRequest {
        key: "leased".into(),
        ..Default::default()
    };
    let read = async || {
        Ok(pb::kv_client::KvClient::new(member.etcd()?)
            .range(range.clone())
            .await?)
    };
    let found = eventually("etcd answers", READY, read).await?.into_inner();
    let kv = found.kvs.first().context("the etcd key is gone")?;
    ensure!((&kv.value[..], kv.lease) == (b"kept", LEASE), "{kv:?}");
    member.cli(&["chain", "verify"]).await?.ok().map(drop)
}

async fn start(member: &mut MemberProcess) -> anyhow::Result<()> {
    member.up()?;
    member.ready(READY).await.map(drop)
}
