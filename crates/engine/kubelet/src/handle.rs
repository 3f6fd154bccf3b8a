//! What others see of the agent: its pods, their containers and logs, what they use, and the facts that the Node tells.

use std::path::PathBuf;
use std::sync::Arc;

use engenho_cri::{Runtime, v1};
use engenho_podspec::NodeSettings;
use k8s_openapi::api::core::v1::{ContainerStatus, Node, Pod};
use tokio::sync::watch;

use crate::clock;
use crate::node::{NodeFacts, sick};
use crate::pods::Pods;
use crate::relist::LastSeen;
use crate::shared::Shared;
use crate::shutdown;
use crate::stats::Summary;

/// A pod of this machine as the agent knows it.
#[derive(Debug, Clone)]
pub struct PodView {
    /// The pod with the status that was last worked out here, which may be newer than the API's.
    pub pod: Arc<Pod>,
    /// Id of the sandbox that its containers run in; none before it is ready and after it was stopped.
    pub sandbox: Option<String>,
    /// The containers that the runtime still has, the newest of each name first.
    pub containers: Vec<ContainerView>,
    /// The pod with the resources that the node granted.
    pub(crate) granted: Arc<Pod>,
    /// Whether it is about to end.
    pub(crate) is_ending: bool,
}

/// One run of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerView {
    /// Its name in the pod.
    pub name: String,
    /// Its id in the runtime, without the `containerd://` that statuses have.
    pub id: String,
    /// How often a container of that name was started before.
    pub attempt: u32,
    /// What the runtime said last.
    pub state: v1::ContainerState,
    /// The file that its output goes to, in the CRI's log format.
    pub log: PathBuf,
}

/// Why there is no such pod or container, in the words of upstream's kubelet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LookupError {
    /// Not here: 404.
    #[error("pod \"{pod}\" not found")]
    NoPod {
        /// Name of the pod, with its namespace where that is known.
        pod: String,
    },
    /// The pod has no container of that name: 404 for streams, 400 for logs.
    #[error("container {container} not found in pod {pod}")]
    NoContainer {
        /// Name of the pod.
        pod: String,
        /// The name that was asked for.
        container: String,
    },
    /// It did not start yet: 400.
    #[error("container \"{container}\" in pod \"{pod}\" is waiting to start: {reason}")]
    Waiting {
        /// Name of the pod.
        pod: String,
        /// Name of the container.
        container: String,
        /// What it waits for.
        reason: String,
    },
    /// There was no run of it before, or its log is gone: 400.
    #[error("previous terminated container \"{container}\" in pod \"{pod}\" not found")]
    NoPrevious {
        /// Name of the pod.
        pod: String,
        /// Name of the container.
        container: String,
    },
    /// It ran, but doesn't now: 400 or 500.
    #[error("container {container} in pod {pod} is not running")]
    NotRunning {
        /// Name of the pod.
        pod: String,
        /// Name of the container.
        container: String,
    },
}

/// Access to a running agent. Cheap to clone.
#[derive(Clone)]
pub struct AgentHandle {
    pub(crate) pods: Arc<Pods>,
    pub(crate) seen: Arc<LastSeen>,
}

impl AgentHandle {
    fn shared(&self) -> &Shared {
        self.pods.shared()
    }

    /// Replaces the service account tokens of pods that the key with this id has not signed.
    pub fn set_token_key(&self, key_id: &str) {
        self.shared().volumes.set_token_key(key_id);
    }

    /// Name of the Node.
    pub fn node_name(&self) -> String {
        self.shared().node_name()
    }

    /// Uid of the Node, once it was seen. One that was deleted comes back with another.
    pub fn node_uid(&self) -> Option<String> {
        self.shared().objects.node().borrow().as_ref()?.metadata.uid.clone()
    }

    /// Watches the Node object; `None` until it is first seen.
    pub fn node(&self) -> watch::Receiver<Option<Arc<Node>>> {
        self.shared().objects.node()
    }

    /// What runs the containers: for exec, attach and port-forward.
    pub fn runtime(&self) -> &Arc<dyn Runtime> {
        &self.pods.shared().runtime
    }

    /// All pods of this machine, those that ended included, by namespace and name.
    pub fn pods(&self) -> Vec<Arc<PodView>> {
        let mut views = self.shared().table.all();
        views.sort_by(|one, other| {
            let key = |view: &PodView| (view.pod.metadata.namespace.clone(), view.pod.metadata.name.clone());
            key(one).cmp(&key(other))
        });
        views
    }

    /// A pod by name; with a uid only if it is that one. Static pods are found by the uid of their mirror, too.
    ///
    /// # Errors
    /// There is no such pod here.
    pub fn pod(&self, namespace: &str, name: &str, uid: Option<&str>) -> Result<Arc<PodView>, LookupError> {
        let shared = self.shared();
        let is_meant = |view: &Arc<PodView>| {
            let metadata = &view.pod.metadata;
            let own = metadata.uid.as_deref().unwrap_or_default();
            metadata.namespace.as_deref() == Some(namespace)
                && metadata.name.as_deref() == Some(name)
                && uid.is_none_or(|uid| {
                    uid == own
                        || shared
                            .mirrors
                            .uid_in_api(&view.pod, own)
                            .is_some_and(|mirror| mirror == uid)
                })
        };
        let found = shared.table.all().into_iter().filter(is_meant);
        // One that is being replaced may still be here: the newest is meant.
        let newest = found.max_by_key(|view| view.pod.metadata.creation_timestamp.clone());
        newest.ok_or_else(|| LookupError::NoPod {
            pod: format!("{namespace}/{name}"),
        })
    }

    /// The running container of a name, for exec and attach.
    ///
    /// # Errors
    /// The pod has none of that name, or it doesn't run.
    pub fn running(&self, pod: &PodView, container: &str) -> Result<ContainerView, LookupError> {
        pod.running(container)
    }

    /// The run of a container whose log is asked for; with `previous` the one before the last.
    ///
    /// # Errors
    /// The pod has none of that name, or it didn't run yet, or not before.
    pub fn logged(&self, pod: &PodView, container: &str, previous: bool) -> Result<ContainerView, LookupError> {
        pod.logged(container, previous)
    }

    /// What the node, its pods and their containers use, at most some seconds old (`/stats/summary`).
    pub async fn statistics(&self) -> Arc<Summary> {
        let shared = self.shared();
        shared.gatherer.summary(shared).await
    }

    /// `/healthz`: what keeps the agent from working, if anything.
    ///
    /// # Errors
    /// The runtime wasn't seen for minutes.
    pub fn health(&self) -> Result<(), String> {
        sick(self.seen.get(), clock::now_ms()).map_or(Ok(()), Err)
    }

    /// Counters and durations under upstream's names (`/metrics`).
    pub fn metrics(&self) -> &prometheus::Registry {
        &self.shared().metrics.registry
    }

    /// What the status of the Node says of its runtime, images, volumes and pressures. Write it whenever it changes.
    pub fn facts(&self) -> watch::Receiver<Arc<NodeFacts>> {
        self.shared().facts.subscribe()
    }

    /// The Node's `volumesInUse` names these now: storage that is attached over the network waits for it.
    pub fn reported_in_use(&self, names: &[String]) {
        self.shared().volumes.reported_in_use(names);
    }

    /// The node as the agent knows it.
    pub fn settings(&self) -> Arc<NodeSettings> {
        self.shared().settings()
    }

    /// Replaces the host's resolvers and search domains, for the sandboxes that are created from now on.
    pub fn set_host_dns(&self, dns: v1::DnsConfig) {
        Arc::make_mut(&mut self.shared().settings.write()).host_dns = Some(dns);
    }

    /// The machine goes down: ends all pods within the [`ShutdownGrace`](crate::ShutdownGrace). The agent has to run on
    /// until this returns, and to be stopped then.
    pub async fn shutdown(&self) {
        shutdown::run(&self.pods).await;
    }
}

impl PodView {
    fn name(&self) -> String {
        self.pod.metadata.name.clone().unwrap_or_default()
    }

    fn status(&self, container: &str) -> Option<&ContainerStatus> {
        let status = self.pod.status.as_ref()?;
        let lists = [
            &status.container_statuses,
            &status.init_container_statuses,
            &status.ephemeral_container_statuses,
        ];
        lists.into_iter().flatten().flatten().find(|one| one.name == container)
    }

    fn running(&self, container: &str) -> Result<ContainerView, LookupError> {
        let mut runs = self.containers.iter().filter(|run| run.name == container);
        if let Some(run) = runs.find(|run| run.state == v1::ContainerState::ContainerRunning) {
            return Ok(run.clone());
        }
        let (pod, container) = (self.name(), container.to_owned());
        match self.status(&container) {
            Some(_) => Err(LookupError::NotRunning { pod, container }),
            None => Err(LookupError::NoContainer { pod, container }),
        }
    }

    fn logged(&self, container: &str, previous: bool) -> Result<ContainerView, LookupError> {
        let runs = self.containers.iter().filter(|run| run.name == container);
        let mut runs = runs.filter(|run| run.state != v1::ContainerState::ContainerCreated);
        let (last, before) = (runs.next(), runs.next());
        // While a container waits to be started again, the run that ended last is the previous one.
        let status = self.status(container);
        let state = status.and_then(|status| status.state.as_ref());
        let is_waiting = state.is_some_and(|state| state.waiting.is_some());
        let run = match (previous, is_waiting) {
            (false, _) | (true, true) => last,
            (true, false) => before,
        };
        if let Some(run) = run {
            return Ok(run.clone());
        }
        let (pod, container) = (self.name(), container.to_owned());
        if status.is_none() {
            return Err(LookupError::NoContainer { pod, container });
        }
        if previous {
            return Err(LookupError::NoPrevious { pod, container });
        }
        let waiting = state.and_then(|state| state.waiting.as_ref()?.reason.clone());
        let reason = match waiting.as_deref() {
            Some("ErrImagePull") => "image can't be pulled".to_owned(),
            Some("ImagePullBackOff") => "trying and failing to pull image".to_owned(),
            _ => waiting.unwrap_or_else(|| "no logs yet".to_owned()),
        };
        Err(LookupError::Waiting { pod, container, reason })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn view(runs: &[(&str, u32, v1::ContainerState)], status: serde_json::Value) -> PodView {
        let pod: Arc<Pod> = serde_json::from_value(json!({
            "metadata": {"name": "p"},
            "status": {"containerStatuses": [status]},
        }))
        .map(Arc::new)
        .unwrap();
        let runs = runs.iter().map(|(name, attempt, state)| ContainerView {
            name: (*name).to_owned(),
            id: attempt.to_string(),
            attempt: *attempt,
            state: *state,
            log: PathBuf::new(),
        });
        PodView {
            granted: pod.clone(),
            pod,
            sandbox: None,
            containers: runs.collect(),
            is_ending: false,
        }
    }

    fn status(state: serde_json::Value) -> serde_json::Value {
        json!({"name": "c", "image": "i", "imageID": "", "ready": false, "restartCount": 0, "state": state})
    }

    #[test]
    fn logs_are_those_of_the_run_that_is_meant() {
        use v1::ContainerState::{ContainerExited, ContainerRunning};
        let id = |view: &PodView, previous| view.logged("c", previous).map(|run| run.id).map_err(|e| e.to_string());
        let running = view(
            &[("c", 1, ContainerRunning), ("c", 0, ContainerExited)],
            status(json!({"running": {}})),
        );
        assert_eq!(
            (id(&running, false), id(&running, true)),
            (Ok("1".into()), Ok("0".into()))
        );
        assert_eq!(running.running("c").unwrap().id, "1");

        let waiting = status(json!({"waiting": {"reason": "CrashLoopBackOff"}}));
        let crashing = view(&[("c", 0, ContainerExited)], waiting);
        assert_eq!(
            (id(&crashing, false), id(&crashing, true)),
            (Ok("0".into()), Ok("0".into()))
        );
        let problem = crashing.running("c").unwrap_err().to_string();
        assert_eq!(problem, "container c in pod p is not running");

        let new = view(&[], status(json!({"waiting": {"reason": "ImagePullBackOff"}})));
        let expected = "container \"c\" in pod \"p\" is waiting to start: trying and failing to pull image";
        assert_eq!(id(&new, false), Err(expected.to_owned()));
        let expected = "previous terminated container \"c\" in pod \"p\" not found";
        assert_eq!(id(&new, true), Err(expected.to_owned()));
        assert!(matches!(new.logged("x", false), Err(LookupError::NoContainer { .. })));
    }
}
