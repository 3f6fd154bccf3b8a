//! The Node labels and RuntimeClasses of runtime handlers, with which the scheduler places their pods.

use std::collections::BTreeSet;
use std::sync::Arc;

use engenho_apimachinery::guest::HANDLER_LABEL;
use engenho_apimachinery::storage_key;
use engenho_control::runtime::{ControlError, ControllerContext, Key, Reconciler, Requeue, Watches};
use engenho_host::runtime::Runtime;
use engenho_runtime::{guest, nvidia};
use serde_json::json;

pub(crate) const PREFIX: &str = storage_key::RUNTIME_CLASSES;
/// The leader may be built without the handlers, so it has its own list.
const HANDLERS: [&str; 3] = ["wasi", "tlisp", nvidia::HANDLER];

/// Returns the labels that announce this member's handlers.
pub fn labels(runtime: &Runtime) -> Vec<(String, String)> {
    let handlers = guest::handlers().filter(|_| *runtime == Runtime::Embedded);
    handlers
        .chain((*runtime != Runtime::None && nvidia::is_installed()).then_some(nvidia::HANDLER))
        .map(|handler| (format!("{HANDLER_LABEL}{handler}"), "true".to_owned()))
        .collect()
}

/// Creates the RuntimeClass of each handler that a member has. It never changes an existing one.
pub struct ClassReconciler(pub ControllerContext);

impl Reconciler for ClassReconciler {
    const NAME: &'static str = "runtime-classes";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().prefix(PREFIX).signal(self.0.deps.members.watch());
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let reports = self
            .0
            .deps
            .members
            .nodes()
            .into_iter()
            .filter_map(|member| member.report);
        let labels: BTreeSet<String> = reports.flat_map(|report| report.labels).map(|(key, _)| key).collect();
        let client = self.0.privileged_client(Self::NAME).client().clone();
        for handler in HANDLERS {
            let label = format!("{HANDLER_LABEL}{handler}");
            if labels.contains(&label) && client.revision_of(&format!("{PREFIX}{handler}")).is_none() {
                let class = json!({"metadata": {"name": handler}, "handler": handler, "scheduling": {"nodeSelector": {label: "true"}}});
                client.create("/apis/node.k8s.io/v1/runtimeclasses", &class).await?;
            }
        }
        Ok(Requeue::OnChange)
    }
}
