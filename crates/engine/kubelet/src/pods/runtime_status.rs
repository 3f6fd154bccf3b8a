//! A pod's sandboxes and containers as reported by the container runtime (upstream's `kubecontainer.PodStatus`).

use engenho_cri::v1;
use engenho_cri::v1::{ContainerState, PodSandboxState};
use foundation::ordered::Order;

/// The CRI statuses of a pod's sandboxes and containers.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct RuntimeStatus {
    /// Newest first.
    pub sandboxes: Vec<v1::PodSandboxStatus>,
    /// Among the instances of one container, newest first.
    pub containers: Vec<ContainerInstance>,
}

/// One instance of a container. Each restart creates a new instance.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ContainerInstance {
    /// ID of its sandbox.
    pub sandbox: String,
    /// Its CRI status.
    pub status: v1::ContainerStatus,
}

impl ContainerInstance {
    /// Returns a container that was just started and has not been read from the runtime. Only its ID and name are set.
    pub(crate) fn unobserved(id: String, name: String) -> Self {
        Self {
            sandbox: String::new(),
            status: v1::ContainerStatus {
                id,
                metadata: Some(v1::ContainerMetadata { name, attempt: 0 }),
                ..v1::ContainerStatus::default()
            },
        }
    }

    /// Returns the container's name in the pod spec.
    pub(crate) fn name(&self) -> &str {
        self.status.metadata.as_ref().map_or("", |metadata| &metadata.name)
    }

    /// Returns the restart count.
    pub(crate) fn attempt(&self) -> u32 {
        self.status.metadata.as_ref().map_or(0, |metadata| metadata.attempt)
    }

    /// Returns the CRI state.
    pub(crate) fn state(&self) -> ContainerState {
        self.status.state()
    }

    /// Returns true if the container exited with code 0.
    pub(crate) fn succeeded(&self) -> bool {
        self.state() == ContainerState::ContainerExited && self.status.exit_code == 0
    }

    /// Returns the exit time, in milliseconds since the Unix epoch.
    pub(crate) fn finished_ms(&self) -> u64 {
        u64::try_from(self.status.finished_at / 1_000_000).unwrap_or_default()
    }

    /// Returns true if the container may have processes: its state is running or unknown.
    pub(crate) fn may_run(&self) -> bool {
        matches!(
            self.state(),
            ContainerState::ContainerRunning | ContainerState::ContainerUnknown
        )
    }
}

impl RuntimeStatus {
    /// Sorts both lists newest first. The attempt decides, because a board without a battery boots with an old date.
    pub(crate) fn sort(&mut self) {
        self.sandboxes
            .order_by_key(|sandbox| std::cmp::Reverse((attempt(sandbox), sandbox.created_at)));
        self.containers
            .order_by_key(|run| std::cmp::Reverse((run.attempt(), run.status.created_at)));
    }

    /// Returns the latest instance of a container, in any sandbox.
    pub(crate) fn last(&self, name: &str) -> Option<&ContainerInstance> {
        self.containers.iter().find(|run| run.name() == name)
    }

    /// Returns the latest instance of a container in one sandbox.
    pub(crate) fn last_in(&self, sandbox: &str, name: &str) -> Option<&ContainerInstance> {
        self.containers
            .iter()
            .find(|run| run.sandbox == sandbox && run.name() == name)
    }

    /// Returns the newest sandbox if it is ready.
    pub(crate) fn ready(&self) -> Option<&v1::PodSandboxStatus> {
        self.sandboxes.first().filter(|sandbox| is_ready(sandbox))
    }

    /// Returns true if a sandbox is ready or a container may be running.
    pub(crate) fn is_alive(&self) -> bool {
        self.sandboxes.iter().any(is_ready) || self.containers.iter().any(ContainerInstance::may_run)
    }

    /// Returns the pod IPs, in the runtime's order.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let Some(network) = self.ready().and_then(|sandbox| sandbox.network.as_ref()) else {
            return Vec::new();
        };
        let more = network.additional_ips.iter().map(|more| more.ip.clone());
        std::iter::once(network.ip.clone())
            .chain(more)
            .filter(|ip| !ip.is_empty())
            .collect()
    }
}

/// Returns true if containers can run in the sandbox.
pub(crate) fn is_ready(sandbox: &v1::PodSandboxStatus) -> bool {
    sandbox.state() == PodSandboxState::SandboxReady
}

/// Returns the sandbox's attempt number, starting at 0.
pub(crate) fn attempt(sandbox: &v1::PodSandboxStatus) -> u32 {
    sandbox.metadata.as_ref().map_or(0, |metadata| metadata.attempt)
}
