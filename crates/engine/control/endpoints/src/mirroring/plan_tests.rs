//! Tests of EndpointSlice mirroring.

use serde_json::{Value, json};

use super::*;
use crate::fixtures::object;

fn endpoints(subsets: Value) -> Endpoints {
    object(json!({
        "metadata": {"name": "db", "namespace": "ns", "uid": "E", "labels": {"a": "b"}, "annotations": {
            "mine": "1",
            "kubectl.kubernetes.io/last-applied-configuration": "{}",
            "endpoints.kubernetes.io/last-change-trigger-time": "2023-11-14T22:13:20Z",
        }},
        "subsets": subsets,
    }))
}

/// Applies the plan. Returns the numbers of created, updated and deleted slices.
fn settle(endpoints: &Endpoints, slices: &mut Vec<Arc<EndpointSlice>>) -> (usize, usize, usize) {
    let changes = plan(endpoints, slices).changes;
    let writes = (changes.create.len(), changes.replace.len(), changes.delete.len());
    for (number, mut new) in changes.create.into_iter().enumerate() {
        let prefix = new.metadata.generate_name.take().unwrap();
        new.metadata.name = Some(format!("{prefix}{}{number}", slices.len()));
        slices.push(Arc::new(new));
    }
    for new in changes.replace {
        let old = slices
            .iter_mut()
            .find(|old| old.metadata.name == new.metadata.name)
            .unwrap();
        *old = Arc::new(new);
    }
    slices.retain(|slice| {
        !changes
            .delete
            .iter()
            .any(|gone| gone.metadata.name == slice.metadata.name)
    });
    assert!(
        plan(endpoints, slices).changes.is_empty(),
        "a second reconcile must write nothing"
    );
    writes
}

#[test]
fn each_subset_and_family_gets_one_slice() {
    let port = |number: u16| json!([{"port": number, "protocol": "TCP"}]);
    let both = endpoints(json!([
        {"addresses": [{"ip": "10.0.0.2", "nodeName": "n", "hostname": "h"}, {"ip": "fd00::1"}],
         "notReadyAddresses": [{"ip": "10.0.0.1"}], "ports": port(1)},
        {"addresses": [{"ip": "10.0.0.3"}], "ports": port(2)},
    ]));
    let mut slices = Vec::new();
    assert_eq!(settle(&both, &mut slices), (3, 0, 0));
    let first = slices
        .iter()
        .find(|slice| slice.endpoints.as_ref().map_or(0, Vec::len) == 2)
        .unwrap();
    let first = serde_json::to_value(&**first).unwrap();
    assert_eq!(
        first["endpoints"],
        json!([
            {"addresses": ["10.0.0.1"], "conditions": {"ready": false}},
            {"addresses": ["10.0.0.2"], "conditions": {"ready": true}, "hostname": "h", "nodeName": "n"},
        ])
    );
    assert_eq!(first["ports"], json!([{"name": "", "port": 1, "protocol": "TCP"}]));
    assert_eq!(first["metadata"]["annotations"], json!({"mine": "1"}));
    assert_eq!(
        first["metadata"]["labels"],
        json!({
            "a": "b",
            "kubernetes.io/service-name": "db",
            "endpointslice.kubernetes.io/managed-by": "endpointslicemirroring-controller.k8s.io",
        })
    );
    assert_eq!(first["metadata"]["ownerReferences"][0]["kind"], "Endpoints");

    let other = endpoints(json!([{"addresses": [{"ip": "10.0.0.2"}], "ports": port(3)}]));
    assert_eq!(
        settle(&other, &mut slices),
        (0, 1, 2),
        "a slice is reused for other ports"
    );
    assert_eq!(settle(&endpoints(json!(null)), &mut slices), (0, 0, 1));
}

#[test]
fn invalid_and_excess_addresses_are_counted() {
    let many: Vec<Value> = (0..1010)
        .map(|n| json!({"ip": format!("10.0.{}.{}", n / 250, n % 250)}))
        .collect();
    let mut addresses = vec![json!({"ip": "x"})];
    addresses.extend(many);
    let plan = plan(&endpoints(json!([{"addresses": addresses, "ports": null}])), &[]);
    assert_eq!((plan.invalid, plan.skipped), (1, 11));
    assert_eq!(plan.changes.create[0].endpoints.as_ref().map_or(0, Vec::len), 1000);
}

#[test]
fn subsets_with_the_same_addresses_share_a_slice() {
    let subset = |list: &str, name: &str, port: u16| json!({list: [{"ip": "10.0.0.1"}], "ports": [{"name": name, "port": port}]});
    for (second, port_counts) in [
        (subset("addresses", "b", 2), vec![2]),
        (subset("addresses", "a", 2), vec![1, 1]),
        (subset("notReadyAddresses", "b", 2), vec![1, 1]),
    ] {
        let mut slices = Vec::new();
        settle(&endpoints(json!([subset("addresses", "a", 1), second])), &mut slices);
        let counts: Vec<usize> = slices
            .iter()
            .map(|slice| slice.ports.iter().flatten().count())
            .collect();
        assert_eq!(counts, port_counts);
    }
}

#[test]
fn subsets_with_the_same_ports_fill_at_most_one_slice() {
    let addresses = |net: u8| -> Vec<Value> {
        let address = |n: u16| json!({"ip": format!("10.{net}.{}.{}", n / 250, n % 250)});
        (0..600).map(address).collect()
    };
    let subsets = json!([
        {"notReadyAddresses": addresses(0)},
        {"addresses": addresses(1)},
        {"addresses": addresses(0)},
    ]);
    let plan = plan(&endpoints(subsets), &[]);
    let mirrored = plan.changes.create[0].endpoints.as_ref().unwrap();
    let ready = mirrored
        .iter()
        .filter(|one| one.conditions.as_ref().unwrap().ready == Some(true));
    assert_eq!((mirrored.len(), ready.count(), plan.skipped), (1000, 400, 200));
}
