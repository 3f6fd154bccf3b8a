//! What the runtime has of one pod.

use engenho_cri::v1;
use engenho_cri::v1::{ContainerState, PodSandboxState};

/// Sandboxes and containers of a pod, in the runtime's own messages.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Observed {
    /// The newest first.
    pub sandboxes: Vec<v1::PodSandboxStatus>,
    /// The newest first.
    pub containers: Vec<Run>,
}

/// One run of a container.
#[derive(Debug, Clone, PartialEq)]
pub struct Run {
    /// The sandbox it is in.
    pub sandbox: String,
    /// What the runtime says of it.
    pub status: v1::ContainerStatus,
}

impl Run {
    /// Name of the container in the pod.
    pub fn name(&self) -> &str {
        self.status.metadata.as_ref().map_or("", |metadata| &metadata.name)
    }

    /// How often it was started before.
    pub fn attempt(&self) -> u32 {
        self.status.metadata.as_ref().map_or(0, |metadata| metadata.attempt)
    }

    /// What it does.
    pub fn state(&self) -> ContainerState {
        self.status.state()
    }

    /// Whether it ended well.
    pub fn succeeded(&self) -> bool {
        self.state() == ContainerState::ContainerExited && self.status.exit_code == 0
    }

    /// When it ended, milliseconds since the Unix epoch.
    pub fn finished_ms(&self) -> u64 {
        u64::try_from(self.status.finished_at / 1_000_000).unwrap_or_default()
    }

    /// Whether there may be processes of it: it runs, or nobody knows.
    pub fn may_run(&self) -> bool {
        matches!(
            self.state(),
            ContainerState::ContainerRunning | ContainerState::ContainerUnknown
        )
    }
}

impl Observed {
    /// Brings both lists into their order.
    pub fn sort(&mut self) {
        self.sandboxes
            .sort_by_key(|sandbox| std::cmp::Reverse((sandbox.created_at, attempt(sandbox))));
        self.containers
            .sort_by_key(|run| std::cmp::Reverse((run.status.created_at, run.attempt())));
    }

    /// The last run of a container, in whichever sandbox.
    pub fn last(&self, name: &str) -> Option<&Run> {
        self.containers.iter().find(|run| run.name() == name)
    }

    /// The last run of a container in one sandbox.
    pub fn last_in(&self, sandbox: &str, name: &str) -> Option<&Run> {
        self.containers
            .iter()
            .find(|run| run.sandbox == sandbox && run.name() == name)
    }

    /// The sandbox in which containers run, if it is the newest one.
    pub fn ready(&self) -> Option<&v1::PodSandboxStatus> {
        self.sandboxes.first().filter(|sandbox| is_ready(sandbox))
    }

    /// Whether anything of the pod may still run or hold something of the machine.
    pub fn is_alive(&self) -> bool {
        self.sandboxes.iter().any(is_ready) || self.containers.iter().any(Run::may_run)
    }

    /// Addresses of the pod, in the runtime's order.
    pub fn addresses(&self) -> Vec<String> {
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

/// Whether containers can run in a sandbox.
pub fn is_ready(sandbox: &v1::PodSandboxStatus) -> bool {
    sandbox.state() == PodSandboxState::SandboxReady
}

/// Which sandbox of its pod this is, from 0.
pub fn attempt(sandbox: &v1::PodSandboxStatus) -> u32 {
    sandbox.metadata.as_ref().map_or(0, |metadata| metadata.attempt)
}
