//! The API requests of maintenance.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_apimachinery::maintenance::{DRAINED, has};
use engenho_client::{Client, DeleteOptions, Kind, Patch, Selector, only_uid};
use engenho_lifecycle::replacement::REPLACE;
use engenho_member::settings::ClusterSettings;
use engenho_volume_api::Volume;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Node, Pod};
use revoada::Member;
use serde_json::{Value, json};

use crate::pods::plan::FORCED_GRACE_S;
use crate::pods::{Snapshot, is_cordoned};

const DEADLINE: Duration = Duration::from_secs(10);
/// Annotation of a Node that engenho has cordoned. A release leaves any other cordon.
const CORDONED: &str = "engenho.io/cordoned";

pub(crate) struct Objects {
    member: Member,
    client: Client,
}

async fn bounded<T>(request: impl Future<Output = engenho_client::Result<T>>) -> Result<T> {
    let response = tokio::time::timeout(DEADLINE, request).await;
    Ok(response.context("the API server did not answer")??)
}

impl Objects {
    pub(crate) fn new(member: Member, client: Client) -> Self {
        Self { member, client }
    }

    async fn list<T: Kind>(&self) -> Result<Vec<T>> {
        bounded(self.client.all::<T>().list(&Selector::all())).await
    }

    pub(crate) async fn snapshot(&self) -> Result<Snapshot> {
        let leases = self.client.namespaced::<Lease>("kube-system");
        let leases = bounded(leases.list(&Selector::all())).await?;
        let claims = self.list().await?;
        let volumes = match claims.is_empty() {
            true => Vec::new(),
            false => bounded(self.client.custom::<Volume>("").list(&Selector::all())).await?,
        };
        Ok(Snapshot {
            features: ClusterSettings::of(&self.member.membership_view())?.features,
            nodes: self.list().await?,
            pods: self.list().await?,
            sets: self.list().await?,
            deployments: self.list().await?,
            budgets: self.list().await?,
            persistent_volumes: self.list().await?,
            addresses: leases.iter().filter_map(holder).collect(),
            claims,
            volumes,
        })
    }

    /// Returns the names of the Nodes with a label.
    pub(crate) async fn labelled(&self, label: &str) -> Result<Vec<String>> {
        let found = bounded(self.client.all::<Node>().list_metadata(&Selector::labels(label))).await?;
        Ok(found.into_iter().filter_map(|metadata| metadata.name).collect())
    }

    /// Patches an object, unless it is gone.
    async fn patch<T: Kind>(&self, namespace: &str, name: &str, patch: &Value) -> Result<()> {
        let api = self.client.namespaced::<T>(namespace);
        let patched = bounded(async {
            match api.patch(name, Patch::Merge(patch)).await {
                Err(error) if !error.is_not_found() => Err(error),
                _ => Ok(()),
            }
        });
        let patched = patched.await;
        patched.with_context(|| format!("failed to update the {} {name}", T::KIND))
    }

    pub(crate) async fn set_label(&self, node: &str, label: &str, is_set: bool) -> Result<()> {
        let patch = json!({"metadata": {"labels": {label: is_set.then_some("true")}}});
        self.patch::<Node>("", node, &patch).await
    }

    /// Cordons a Node, unless it is.
    pub(crate) async fn cordon(&self, node: &Node) -> Result<()> {
        if is_cordoned(node) {
            return Ok(());
        }
        let patch = json!({"metadata": {"annotations": {CORDONED: "true"}}, "spec": {"unschedulable": true}});
        let name = node.metadata.name.as_deref().unwrap_or_default();
        self.patch::<Node>("", name, &patch).await
    }

    /// Makes the virtual IPs leave a cordoned Node. Unlike a cordon, this takes one write.
    pub(crate) async fn mark_drained(&self, name: &str) -> Result<()> {
        let patch = json!({"metadata": {"annotations": {DRAINED: "true"}}});
        self.patch::<Node>("", name, &patch).await
    }

    /// Undoes both. Returns whether there was anything to undo.
    pub(crate) async fn uncordon(&self, name: &str) -> Result<bool> {
        let node = bounded(self.client.all::<Node>().get_opt(name)).await?;
        let annotations = node.and_then(|node| node.metadata.annotations);
        let mut patch = json!({"metadata": {"annotations": {DRAINED: null, CORDONED: null}}});
        if has(&annotations, CORDONED) {
            patch["spec"] = json!({"unschedulable": null});
        } else if !has(&annotations, DRAINED) {
            return Ok(false);
        }
        self.patch::<Node>("", name, &patch).await.map(|()| true)
    }

    /// Asks for a pod's replacement, or withdraws the request.
    pub(crate) async fn replace(&self, pod: &Pod, mode: Option<&str>) -> Result<()> {
        let metadata = &pod.metadata;
        let patch = json!({"metadata": {"uid": metadata.uid, "annotations": {REPLACE: mode}}});
        let namespace = metadata.namespace.as_deref().unwrap_or_default();
        self.patch::<Pod>(namespace, metadata.name.as_deref().unwrap_or_default(), &patch)
            .await
    }

    /// Shortens the grace period of a stopping pod, unless it is gone.
    pub(crate) async fn hurry(&self, pod: &Pod) -> Result<()> {
        let metadata = &pod.metadata;
        let options = DeleteOptions {
            grace_period_seconds: Some(FORCED_GRACE_S),
            ..only_uid(metadata.uid.clone())
        };
        let pods = self
            .client
            .namespaced::<Pod>(metadata.namespace.as_deref().unwrap_or_default());
        bounded(async {
            match pods
                .delete(metadata.name.as_deref().unwrap_or_default(), &options)
                .await
            {
                Err(error) if matches!(error.code(), Some(404 | 409)) => Ok(()),
                deleted => deleted,
            }
        })
        .await
    }

    /// Withdraws the requests for the replacement of a Node's pods.
    pub(crate) async fn keep_pods(&self, node: &str) -> Result<()> {
        let selector = Selector::fields(&format!("spec.nodeName={node}"));
        for pod in bounded(self.client.all::<Pod>().list(&selector)).await? {
            if has(&pod.metadata.annotations, REPLACE) {
                self.replace(&pod, None).await?;
            }
        }
        Ok(())
    }
}

/// Returns the virtual IP of a Lease, and its holder.
fn holder(lease: &Lease) -> Option<(IpAddr, String)> {
    let annotations = lease.metadata.annotations.as_ref()?;
    let address = annotations.get(engenho_routing::ADDRESS_ANNOTATION)?.parse().ok()?;
    Some((address, lease.spec.as_ref()?.holder_identity.clone()?))
}
