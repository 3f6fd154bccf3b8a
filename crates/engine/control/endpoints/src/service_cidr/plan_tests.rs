//! Tests of a ServiceCIDR's lifecycle.

use serde_json::{Value, json};

use super::*;
use crate::fixtures::{object, objects};

const DELETED_MS: u64 = 1_700_000_000_000;

fn range(name: &str, cidr: &str, metadata: Value) -> Value {
    let mut all = json!({"name": name});
    for (key, value) in metadata.as_object().unwrap() {
        all[key] = value.clone();
    }
    json!({"metadata": all, "spec": {"cidrs": [cidr]}})
}

fn plan(range: &ServiceCIDR, all: &[Arc<ServiceCIDR>], taken: &[Arc<IPAddress>], now_unix_ms: u64) -> Step {
    let view = View {
        all,
        taken,
        now_unix_ms,
    };
    super::plan(range, &view)
}

fn ready(step: &Step) -> (&str, &str) {
    let Step::Conditions(conditions) = step else {
        panic!("{step:?}")
    };
    (&conditions[0].status, &conditions[0].reason)
}

#[test]
fn new_service_cidr_gets_finalizer_then_ready_condition() {
    let bare: ServiceCIDR = object(range("a", "10.96.0.0/16", json!({"finalizers": ["mine"]})));
    let both = vec!["mine".to_owned(), FINALIZER.to_owned()];
    assert_eq!(plan(&bare, &[], &[], 0), Step::Finalizers(both.clone()));
    let mut kept = bare;
    kept.metadata.finalizers = Some(both);
    let step = plan(&kept, &[], &[], 0);
    assert_eq!(ready(&step), ("True", ""));
    let Step::Conditions(conditions) = step else {
        unreachable!()
    };
    kept.status = Some(object(json!({"conditions": conditions})));
    assert_eq!(plan(&kept, &[], &[], 5000), Step::None);
}

#[test]
fn finalizer_is_removed_when_no_ip_depends_on_it() {
    let deleted = json!({"finalizers": [FINALIZER], "deletionTimestamp": "2023-11-14T22:13:20Z"});
    let going = range("a", "10.96.0.0/24", deleted);
    let typed: ServiceCIDR = object(going.clone());
    let address = |name: &str| objects::<IPAddress>(&[json!({"metadata": {"name": name}})]);
    let alone = objects(std::slice::from_ref(&going));
    let wider = objects(&[going, range("b", "10.96.0.0/16", json!({}))]);

    assert_eq!(
        ready(&plan(&typed, &alone, &address("10.96.0.9"), DELETED_MS)),
        ("False", "Terminating")
    );
    assert_eq!(
        plan(&typed, &wider, &address("10.96.0.9"), DELETED_MS + 2000),
        Step::Wait(8000)
    );
    assert_eq!(
        plan(&typed, &alone, &address("10.96.1.9"), DELETED_MS),
        Step::Wait(10_000)
    );
    assert_eq!(plan(&typed, &alone, &[], DELETED_MS + 10_000), Step::Finalizers(vec![]));
}
