//! The check that a development cluster can run a script's next command.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engenho_admin::Client;
use engenho_admin::api::GetStatus;
use engenho_apimachinery::json::{items, text};
use revoada_core::{ClusterId, Role};
use serde_json::Value;

use super::api_relay::{KUBECONFIG, read_kubeconfig};
use super::cluster_dir::member_name;
use super::settings::Settings;

const REQUEST_DEADLINE: Duration = Duration::from_secs(5);
/// Voters with which a cluster survives the loss of one.
const VOTERS_MIN: usize = 3;

/// A cluster's API, through its kubeconfig.
pub(super) struct Api {
    server: String,
    client: engenho_http::Client,
}

impl Api {
    pub(crate) fn of(cluster_dir: &Path) -> Result<Self> {
        let access = read_kubeconfig(&cluster_dir.join(KUBECONFIG)).context("failed to read the kubeconfig")?;
        Ok(Self {
            client: engenho_cli::kubeconfig::client(&access)?,
            server: access.server,
        })
    }

    /// Returns the body of a successful response.
    pub(crate) async fn get(&self, path: &str) -> Result<Vec<u8>> {
        let request = self.client.get(format!("{}/{path}", self.server));
        let response = request.timeout(REQUEST_DEADLINE).send().await?;
        Ok(response.error_for_status()?.bytes().await?.into())
    }
}

/// The cluster to check.
pub(super) struct Readiness<'a> {
    pub dir: &'a Path,
    pub settings: &'a Settings,
    pub has_pods: bool,
    /// A new cluster must also have its voters. Later, the user may have changed the roles.
    pub is_new: bool,
}

/// The cluster as one ready member sees it.
#[derive(Clone)]
struct MemberView {
    names: Vec<String>,
    /// The cluster and its epoch. Members that differ in either do not share their writes.
    history: (ClusterId, u64),
}

impl Readiness<'_> {
    /// Asks each member, and the API through the cluster's kubeconfig. The error is the first thing that is missing.
    pub(crate) async fn check(&self) -> Result<()> {
        let names = self.check_members().await?;
        let api = Api::of(self.dir)?;
        let get = async |path: &str| api.get(path).await;
        get("readyz").await.context("the API server is not ready")?;
        // These controllers create the objects below.
        if self.settings.has("disable", "core-controllers") {
            return Ok(());
        }
        for object in ["serviceaccounts/default", "configmaps/kube-root-ca.crt"] {
            let found = get(&format!("api/v1/namespaces/default/{object}")).await;
            found.with_context(|| format!("{object} is missing in the namespace default"))?;
        }
        for name in &names {
            let node = get(&format!("api/v1/nodes/{name}")).await;
            let node = node.with_context(|| format!("Node {name} is missing"))?;
            if !(self.has_pods && self.settings.awaits_cni()) {
                check_node(&serde_json::from_slice(&node)?).with_context(|| format!("Node {name} is not ready"))?;
            }
            if self.has_pods {
                // After a restart, the Node is still Ready from the previous run.
                let health = get(&format!("api/v1/nodes/{name}/proxy/healthz")).await;
                health.with_context(|| format!("the kubelet of {name} does not answer"))?;
            }
        }
        let wanted = self.settings.fake_nodes();
        if self.is_new && wanted > 0 {
            let nodes: Value = serde_json::from_slice(&get("api/v1/nodes").await?)?;
            let is_fake = |node: &&Value| text(&node["metadata"]["name"]).starts_with("fake-");
            let fake = items(&nodes["items"]).iter().filter(is_fake);
            let ready = fake.filter(|node| check_node(node).is_ok()).count();
            ensure!(ready >= wanted, "{ready} of {wanted} simulated nodes are ready");
        }
        Ok(())
    }

    /// Checks the members, and returns their names. Those that have left or were expelled do not count.
    async fn check_members(&self) -> Result<Vec<String>> {
        let all = Vec::from_iter(self.settings.members().into_iter().map(member_name));
        let checked = futures_util::future::join_all(all.iter().map(|name| self.check_member(name))).await;
        let admitted = checked.iter().flatten().next().filter(|_| !self.is_new).cloned();
        let (mut names, mut first) = (Vec::new(), None);
        for (name, result) in all.into_iter().zip(checked) {
            if admitted.as_ref().is_none_or(|admitted| admitted.names.contains(&name)) {
                let history = result?.history;
                let (other, expected) = first.get_or_insert_with(|| (name.clone(), history));
                ensure!(
                    history == *expected,
                    "members {other} and {name} run separate clusters; see `engenho status` on each"
                );
                names.push(name);
            }
        }
        Ok(names)
    }

    async fn check_member(&self, name: &str) -> Result<MemberView> {
        let client = Client::new(&self.dir.join(name));
        let status = match tokio::time::timeout(REQUEST_DEADLINE, client.call(&GetStatus)).await {
            Ok(Ok(status)) => status.cluster,
            _ => bail!("member {name} does not answer"),
        };
        let members = &status.members;
        let serves = members.iter().any(|member| member.is_self && member.api_ready);
        ensure!(serves, "member {name} does not serve the API");
        ensure!(status.quorum, "member {name} has no quorum");
        let voters = members.iter().filter(|member| member.role == Role::Voter).count();
        let lacks_voters =
            self.settings.members().len() >= VOTERS_MIN && (voters < VOTERS_MIN || !status.transitions.is_empty());
        ensure!(!(self.is_new && lacks_voters), "the cluster is still adding voters");
        Ok(MemberView {
            names: members.iter().map(|member| member.name.clone()).collect(),
            history: (status.cluster_id, status.epoch),
        })
    }
}

/// Checks the condition `Ready`, and the taints with which Kubernetes keeps pods off a Node that has a problem.
fn check_node(node: &Value) -> Result<()> {
    let ready = items(&node["status"]["conditions"])
        .iter()
        .find(|condition| condition["type"] == "Ready");
    let ready = ready.context("it has no status")?;
    ensure!(ready["status"] == "True", "{}", text(&ready["message"]));
    for key in items(&node["spec"]["taints"]).iter().map(|taint| text(&taint["key"])) {
        let is_problem = key.starts_with("node.kubernetes.io/") && key != "node.kubernetes.io/unschedulable";
        ensure!(!is_problem, "it has the taint {key}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn node_is_ready_only_without_the_taints_of_problems() {
        let check = |status: &str, taint: &str| {
            let conditions = json!([{"type": "Ready", "status": status, "message": "no network"}]);
            check_node(&json!({"spec": {"taints": [{"key": taint}]}, "status": {"conditions": conditions}}))
                .map_err(|error| error.to_string())
        };
        assert_eq!(check("True", "example.org/own"), Ok(()));
        assert_eq!(check("False", ""), Err("no network".into()));
        assert!(check("True", "node.kubernetes.io/not-ready").is_err());
        assert!(check_node(&json!({})).is_err());
    }
}
