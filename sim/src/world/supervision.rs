//! Supervision workload: a pod that always fails and a steady sibling, under two nested Supervisors.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use engenho_apiserver::extension::Extensions;
use engenho_control::Extension;
use serde_json::json;
use sim_check::record::Supervision;

use super::client::Clients;

const BASE: &str = "/apis/caixa.engenho.io/v1alpha1/namespaces/default";

/// Returns caixa's parts of the API server and of the leader.
pub(super) fn caixa() -> (Extensions, Extension) {
    let api = Extensions {
        kinds: vec![engenho_caixa::KINDS],
        ..Extensions::default()
    };
    (
        api,
        Extension(Some(Arc::new(|manager| {
            engenho_caixa::add(manager, tokio::sync::watch::channel(Vec::new()).1, Box::new(|_| ()))
        }))),
    )
}

impl Clients {
    /// Creates the tree, and waits until its root gives up.
    pub(super) async fn supervise(self: Arc<Self>, client: u32) {
        let max_restarts = self.workload.restarts;
        let record = |has_given_up| {
            self.recorder.add(|record| {
                record.supervision = Some(Supervision {
                    max_restarts,
                    has_given_up,
                })
            })
        };
        record(false);
        let supervisor = |children: &[&str]| {
            let children: Vec<_> = children.iter().map(|name| json!({"caixa": name})).collect();
            json!({"estrategia": "OneForAll", "maxRestarts": max_restarts, "restartWindow": "24h", "children": children})
        };
        let program = |run_ms: &str| json!({"image": "i", "template": {"metadata": {"annotations": {"fake.engenho.io/run-for-ms": run_ms, "fake.engenho.io/exit-code": "1"}}}});
        let [steady, failing] = Supervision::CHILDREN;
        for (kind, name, spec) in [
            ("Supervisor", "root", supervisor(&["inner"])),
            ("Supervisor", "inner", supervisor(&Supervision::CHILDREN)),
            ("Binario", steady, program("86400000")),
            ("Binario", failing, program("0")),
        ] {
            let object = json!({"apiVersion": "caixa.engenho.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec});
            self.create(client, &format!("{BASE}/{}s", kind.to_lowercase()), object)
                .await;
        }
        self.wait(client, &format!("{BASE}/supervisors/root"), |root| {
            root.is_some_and(|root| root["status"]["phase"] == "GaveUp")
        })
        .await;
        record(true);
        self.settled.store(true, Ordering::Relaxed);
    }
}
