//! The HelmChart API of k3s (`helm.cattle.io/v1`), served by running Helm in Jobs.
//!
//! | A chart | Its Job runs | Its writers need |
//! |---|---|---|
//! | By default | In kube-system, as cluster-admin | Every right in the cluster |
//! | With the annotation `helm.engenho.io/service-account` | In its namespace, as that account | The rights to run that Job themselves |
//!
//! `admission` checks those rights and records an `approval` with each write. The `controller` runs nothing without one,
//! so an object that bypassed admission has no effect.

mod admission;
mod api;
mod approval;
mod controller;
mod inputs;
mod job;
mod plan;
mod release;
mod repack;
mod status;
#[cfg(test)]
mod tests;
mod triggers;

pub use admission::Admission;
use engenho_controller_runtime::Manager;
pub use release::decode as decode_release;

/// The kinds of `helm.cattle.io/v1`, as bundled kinds of the API server. A user's CRDs replace them.
pub const KINDS: &str = include_str!("kinds.yaml");

/// Settings of the controller.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Options {
    /// Starts no Jobs. The controller still says so in each status, revokes the rights of Jobs that have ended, and lets
    /// deleted charts go.
    pub is_disabled: bool,
    /// Replaces the built-in default of the Jobs' image.
    pub job_image: Option<String>,
}

impl Options {
    /// Adds the controller. Its Jobs get the proxy settings of this process.
    pub fn add_controller(&self, manager: &mut Manager) {
        let read = |name: &'static str| {
            let value = std::env::var(name).or_else(|_| std::env::var(name.to_lowercase()));
            Some((name, value.ok()?))
        };
        let proxy_env = ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"].into_iter().filter_map(read);
        manager.add_reconciler(controller::Charts::new(
            manager.context(),
            self.clone(),
            proxy_env.collect(),
        ));
    }
}
