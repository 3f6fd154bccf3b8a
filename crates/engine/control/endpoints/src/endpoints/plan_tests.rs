//! Tests of Endpoints packing and truncation.

use serde_json::{Value, json};

use super::*;
use crate::fixtures::{object, pod, pod_with, service};

fn write(service: &Service, pods: &[Pod], existing: Option<&Endpoints>) -> Option<Write> {
    let pods: Vec<Arc<Pod>> = pods.iter().cloned().map(Arc::new).collect();
    plan(service, &pods, existing, None)
}

fn created(spec: Value, pods: &[Pod]) -> Endpoints {
    let service = service(spec);
    let Some(Write::Create(new)) = write(&service, pods, None) else {
        panic!("nothing is created")
    };
    assert_eq!(
        write(&service, pods, Some(&new)),
        None,
        "a second look finds more to write"
    );
    new
}

fn subsets_of(spec: Value, pods: &[Pod]) -> Value {
    serde_json::to_value(created(spec, pods).subsets).unwrap()
}

fn address(number: usize) -> Value {
    json!({
        "ip": format!("10.244.0.{}", number + 1),
        "nodeName": format!("n{number}"),
        "targetRef": {"kind": "Pod", "name": format!("p000{number}"), "namespace": "ns", "uid": format!("P{number}")},
    })
}

#[test]
fn addresses_with_the_same_ports_share_a_subset() {
    let port = json!([{"port": 8080, "protocol": "TCP"}]);
    let pods = [pod(2), pod(1), pod_with(3, 3, false)];
    assert_eq!(
        subsets_of(json!({}), &pods),
        json!([{"addresses": [address(1), address(2)], "notReadyAddresses": [address(3)], "ports": port}])
    );
    let published = subsets_of(json!({"publishNotReadyAddresses": true}), &pods);
    assert_eq!(published[0]["addresses"].as_array().unwrap().len(), 3);

    let ports = json!([
        {"name": "web", "port": 80, "targetPort": "http", "protocol": "TCP"},
        {"name": "all", "port": 81, "targetPort": 9000, "protocol": "TCP", "appProtocol": "kubernetes.io/h2c"},
    ]);
    let all = json!({"name": "all", "port": 9000, "protocol": "TCP", "appProtocol": "kubernetes.io/h2c"});
    let web = |port: u16| json!({"name": "web", "port": port, "protocol": "TCP"});
    assert_eq!(
        subsets_of(json!({"ports": ports}), &[pod(1), pod(2)]),
        json!([
            {"addresses": [address(1)], "ports": [web(8001)]},
            {"addresses": [address(1), address(2)], "ports": [all]},
            {"addresses": [address(2)], "ports": [web(8000)]},
        ])
    );
}

#[test]
fn headless_services_need_no_ports() {
    let headless = json!({"clusterIP": "None", "ports": null});
    let endpoints = created(headless, &[pod(1)]);
    let labels = endpoints.metadata.labels.clone().unwrap();
    assert_eq!(labels["service.kubernetes.io/headless"], "");
    assert_eq!(labels["endpoints.kubernetes.io/managed-by"], "endpoint-controller");
    assert_eq!(
        serde_json::to_value(endpoints.subsets).unwrap(),
        json!([{"addresses": [address(1)]}])
    );
    assert_eq!(subsets_of(json!({"ports": null}), &[pod(1)]), Value::Null);
    assert_eq!(subsets_of(json!({}), &[]), Value::Null);
}

#[test]
fn terminating_pods_are_removed_immediately() {
    let mut ending = pod(1);
    ending.metadata.deletion_timestamp = Some(object(json!("2023-11-14T22:13:20Z")));
    assert_eq!(subsets_of(json!({}), std::slice::from_ref(&ending)), Value::Null);
    let published = subsets_of(json!({"publishNotReadyAddresses": true}), &[ending]);
    assert_eq!(published[0]["addresses"][0], address(1));
}

#[test]
fn excess_addresses_are_truncated_and_annotated() {
    let count = |endpoints: &Endpoints| {
        let subsets = endpoints.subsets.as_deref().unwrap_or_default();
        let len = |list: &Option<Vec<EndpointAddress>>| list.as_ref().map_or(0, Vec::len);
        let sum = |of: fn(&EndpointSubset) -> &Option<Vec<EndpointAddress>>| -> usize {
            subsets.iter().map(|subset| len(of(subset))).sum()
        };
        (
            sum(|subset| &subset.addresses),
            sum(|subset| &subset.not_ready_addresses),
        )
    };
    let cases = [
        (1000, 0, (1000, 0), false),
        (900, 300, (900, 100), true),
        (1200, 50, (1000, 0), true),
    ];
    let named = json!({"ports": [{"name": "web", "port": 80, "targetPort": "http", "protocol": "TCP"}]});
    for (ready, others, wanted, is_cut) in cases {
        let pods: Vec<Pod> = (0..ready + others)
            .map(|number| pod_with(number, 1, number < ready))
            .collect();
        for spec in [json!({}), named.clone()] {
            let endpoints = created(spec, &pods);
            assert_eq!(count(&endpoints), wanted);
            let annotations = endpoints.metadata.annotations.clone().unwrap_or_default();
            let over_capacity = annotations
                .get("endpoints.kubernetes.io/over-capacity")
                .map(String::as_str);
            assert_eq!(over_capacity, is_cut.then_some("truncated"));
        }
    }
}

#[test]
fn foreign_annotations_are_preserved() {
    let service = service(json!({}));
    let existing: Endpoints = object(json!({
        "metadata": {"name": "web", "namespace": "ns", "resourceVersion": "7", "labels": {"old": "x"},
            "annotations": {"mine": "1", "endpoints.kubernetes.io/over-capacity": "truncated"}},
    }));
    let Some(Write::Replace(new)) = write(&service, &[pod(1)], Some(&existing)) else {
        panic!("nothing is replaced")
    };
    assert_eq!(new.metadata.resource_version.as_deref(), Some("7"));
    assert_eq!(
        new.metadata.annotations,
        Some([("mine".to_owned(), "1".to_owned())].into())
    );
    assert_eq!(new.metadata.labels.unwrap().get("old"), None);
}
