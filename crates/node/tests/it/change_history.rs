//! The history of changes: authors, past objects, rights, key rotation and a crash.

use anyhow::{Result, bail, ensure};
use engenho_harness::{ApiClient, Cluster, eventually};
use engenho_history::api::{At, EntriesQuery, Entry, ObjectsQuery, Page, Past, Selector, Unavailable, Verb};
use serde_json::{Value, json};

use crate::support::{READY, SETTLED, binary, side_by_side};

const NAMESPACE: &str = "/api/v1/namespaces/shop";

fn shop(resource: Option<&str>) -> Selector {
    Selector {
        namespace: Some("shop".to_owned()),
        resource: resource.map(str::to_owned),
        name: None,
    }
}

/// Returns a resource's changes, oldest first, from pages of one entry.
async fn changes(api: &ApiClient, resource: &str) -> Result<Vec<Entry>> {
    let mut query = EntriesQuery {
        selector: shop(Some(resource)),
        limit: Some(1),
        ..EntriesQuery::default()
    };
    let mut entries = Vec::new();
    loop {
        let page: Page = serde_json::from_value(api.get(&query.url()).await?.want(200)?.json()?)?;
        entries.splice(..0, page.entries);
        query.next = page.next;
        if query.next.is_none() {
            return Ok(entries);
        }
    }
}

async fn past(api: &ApiClient, at: At) -> Result<Past> {
    let (selector, next) = (shop(None), None);
    let reply = api.get(&ObjectsQuery { selector, at, next }.url()).await?;
    Ok(serde_json::from_value(reply.want(200)?.json()?)?)
}

/// Returns the password of the namespace's Secret at a moment, or null.
async fn password(api: &ApiClient, at: At) -> Result<Value> {
    let Past::Found(found) = past(api, at).await? else {
        bail!("{at:?} is not covered");
    };
    let secret = found.items.iter().find(|item| item.resource == "secrets");
    Ok(secret.map_or(Value::Null, |item| item.object["data"]["password"].clone()))
}

/// Creates the namespace, with ana as its administrator.
async fn create_shop(api: &ApiClient) -> Result<()> {
    let metadata = json!({"name": "shop"});
    api.post("/api/v1/namespaces", &json!({"metadata": metadata}))
        .await?
        .want(201)?;
    let binding = json!({"metadata": metadata, "roleRef": {"kind": "ClusterRole", "name": "admin"},
        "subjects": [{"kind": "User", "name": "ana"}]});
    let bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/shop/rolebindings";
    api.post(bindings, &binding).await?.want(201).map(drop)
}

#[test]
fn changes_are_attributed_undone_and_kept_through_a_rotation_and_a_crash() {
    side_by_side(async || {
        let mut cluster = Cluster::start(binary(), 1).await?;
        let file = cluster.root().join("ana.kubeconfig");
        let member = &mut cluster.members[0];
        let issue = ["kubeconfig", "--user", "ana", "--out", &file.to_string_lossy()];
        member.cli(&issue).await?.ok()?;
        let (api, ana) = (member.api()?, ApiClient::from_kubeconfig(&file)?);
        create_shop(&api).await?;
        let secrets = format!("{NAMESPACE}/secrets");
        let secret = |password| json!({"metadata": {"name": "db"}, "data": {"password": password}});
        eventually("ana's rights", READY, async || {
            ana.post(&secrets, &secret("b25l")).await?.want(201)
        })
        .await?;
        ana.merge_patch(&format!("{secrets}/db"), &secret("dHdv"))
            .await?
            .want(200)?;

        let entries = changes(&ana, "secrets").await?;
        let listed = Vec::from_iter(entries.iter().map(|entry| (entry.verb, &*entry.user)));
        assert_eq!(listed, [(Verb::Create, "ana"), (Verb::Update, "ana")]);
        let hidden = json!([{"path": "data.password", "old": "(hidden)", "new": "(hidden)", "hidden": true}]);
        assert_eq!(json!(entries[1].changes), hidden);
        let [created, updated] = [0, 1].map(|index| At::Time(entries[index].time_ms));
        assert_eq!(password(&ana, created).await?, Value::Null);
        assert_eq!(password(&ana, updated).await?, "b25l");

        api.delete(NAMESPACE).await?.want(200)?;
        eventually("the deletion", SETTLED, async || api.get(NAMESPACE).await?.want(404)).await?;
        member.cli(&["rotate", "encryption-key", "--yes"]).await?.ok()?;
        member.kill().await?;
        member.up()?;
        member.ready(READY).await?;
        let (api, ana) = (member.api()?, ApiClient::from_kubeconfig(&file)?);
        assert_eq!(password(&api, updated).await?, "b25l");
        assert_eq!(password(&api, At::BeforeDeletion).await?, "dHdv");
        let entries = changes(&api, "secrets").await?;
        assert_eq!((entries.len(), entries[2].verb), (3, Verb::Delete));
        ensure!(entries[2].user.ends_with("namespace-controller"), "{entries:?}");

        // The new namespace of the same name gives no right to the earlier one.
        create_shop(&api).await?;
        assert_eq!(changes(&ana, "secrets").await?, []);
        let (before, deleted) = (past(&ana, updated).await?, past(&ana, At::BeforeDeletion).await?);
        assert!(matches!(before, Past::Unavailable(Unavailable::NotCovered { .. })));
        assert!(matches!(deleted, Past::Unavailable(Unavailable::NoDeletion { .. })));
        cluster.finish().await
    });
}
