//! Objects that cannot be decoded or handled: they are reported, are not taken for absent, and delay no others.

use std::collections::BTreeSet;
use std::sync::Arc;

use engenho_control::runtime::{ControlError, Key, Reconciler, Requeue, Watches};
use k8s_openapi::api::core::v1::ConfigMap;
use parking_lot::Mutex;
use revoada_core::Role;
use serde_json::{Value, json};

use crate::it::world::{Start, Term, World, member, put, until};

const GARBAGE: &str = "{";
const MAPS: &str = "/registry/core/configmaps/n";
const MAP: &str = r#"{"metadata":{"namespace":"n"}}"#;

/// Records the names that it reconciles. Its first event handlers panic on the ConfigMap `panic`.
struct Names(Arc<Mutex<BTreeSet<String>>>);

impl Reconciler for Names {
    const NAME: &'static str = "names";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.cache()
            .subscribe::<ConfigMap>(|change, _| assert_ne!(&*change.key.name, "panic"));
        on.cache()
            .subscribe_raw(|change, _| assert!(!change.key.ends_with("/panic")));
        on.for_kind::<ConfigMap>();
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        self.0.lock().insert(key.name.to_string());
        Ok(Requeue::OnChange)
    }
}

async fn until_error(term: &Term, controller: &str, part: &str) {
    until("the error in the status", || async {
        term.health(controller).last_error?.text.contains(part).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn keyed_reconciler_reports_an_undecodable_object_and_survives_a_panicking_handler() {
    let world = World::new(Vec::new());
    put(&world, &format!("{MAPS}/listed"), GARBAGE).await;
    let names = Arc::new(Mutex::new(BTreeSet::new()));
    let term = world.run(1, |manager| manager.add_reconciler(Names(names.clone())));
    until_error(&term, "names", "failed to decode object").await;
    for (name, value) in [("watched", GARBAGE), ("panic", MAP), ("good", MAP)] {
        put(&world, &format!("{MAPS}/{name}"), value).await;
    }
    let stuck = async |count: usize| {
        let has_count = || async { (term.health("names").stuck.len() == count).then_some(()) };
        until("the stuck keys", has_count).await;
    };
    stuck(2).await;
    assert_eq!(Vec::from_iter(names.lock().clone()), ["good", "panic"]);
    let cache = &term.controllers.context().cache;
    let unreadable = [Key::new("n", "listed"), Key::new("n", "watched")];
    assert_eq!(cache.unreadable::<ConfigMap>(), unreadable);
    assert_eq!(term.health("informer-cache").stuck[0].key, "ConfigMap n/panic");

    put(&world, &format!("{MAPS}/listed"), MAP).await;
    stuck(1).await;
    assert!(names.lock().contains("listed") && !term.stop.is_cancelled());

    put(&world, &format!("{MAPS}/web-abcde"), GARBAGE).await;
    stuck(2).await;
    let is_free = |namespace, name| {
        cache
            .check_children_readable::<ConfigMap>(&Key::new(namespace, name))
            .is_ok()
    };
    assert!(!is_free("n", "web") && is_free("n", "we") && is_free("m", "web"));
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn undecodable_pod_protects_only_the_claims_of_its_namespace() {
    let world = World::new(vec![member(1, Role::Voter)]);
    let term = world.start(1);
    world.settled(&term).await;
    put(&world, "/registry/core/pods/default/bad", GARBAGE).await;
    let claim = json!({"metadata": {"name": "c"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let claims = |namespace: &str| format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims");
    let [kept, free] = ["default", "kube-public"].map(claims);
    for claims in [&kept, &free] {
        world.create(claims, claim.clone()).await;
        assert_eq!(world.send("DELETE", &format!("{claims}/c"), Value::Null).await.0, 200);
    }
    until("the other claim to go", || async {
        world.get(&format!("{free}/c")).await.is_none().then_some(())
    })
    .await;
    until_error(&term, "storage-protection-controller", "default/bad").await;
    assert!(world.get(&format!("{kept}/c")).await.is_some());
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn undecodable_namespace_and_quota_do_not_delay_others() {
    let world = World::new(vec![member(1, Role::Voter)]);
    let term = world.start(1);
    world.settled(&term).await;
    put(&world, "/registry/core/namespaces/bad", GARBAGE).await;
    put(&world, "/registry/core/resourcequotas/bad/bad", GARBAGE).await;
    let path = "/api/v1/namespaces/good";
    world
        .create("/api/v1/namespaces", json!({"metadata": {"name": "good"}}))
        .await;
    for object in ["serviceaccounts/default", "configmaps/kube-root-ca.crt"] {
        let object = format!("{path}/{object}");
        until(&object, || world.get(&object)).await;
    }
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"pods": "1"}}});
    world.create(&format!("{path}/resourcequotas"), quota).await;
    until("the quota's usage", || async {
        let quota = world.get(&format!("{path}/resourcequotas/q")).await?;
        (quota["status"]["used"]["pods"] == "0").then_some(())
    })
    .await;
    assert_eq!(world.send("DELETE", path, Value::Null).await.0, 200);
    until("the Namespace to go", || async {
        world.get(path).await.is_none().then_some(())
    })
    .await;
    for controller in [
        "namespace-controller",
        "resourcequota-controller",
        "root-ca-cert-publisher",
    ] {
        until_error(&term, controller, "failed to decode object").await;
    }
    term.stop().await;
}
