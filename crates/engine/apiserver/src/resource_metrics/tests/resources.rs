//! The OpenAPI document of the metrics API.

use std::sync::Arc;

use engenho_catalog::schema::Descriptions;
use engenho_catalog::{Catalog, KubernetesVersion, openapi};
use serde_json::Value;

use crate::resource_metrics::resources;

#[test]
fn openapi_document_includes_the_metrics_kinds() {
    let mut catalog = Catalog::for_version(KubernetesVersion::V1_34).clone();
    for resource in resources(KubernetesVersion::V1_34) {
        catalog.insert(Arc::new(resource));
    }
    let document =
        openapi::document(&catalog, "apis/metrics.k8s.io/v1beta1", &Descriptions::new()).expect("a document");
    let document: Value = serde_json::from_slice(&document).expect("JSON");
    let paths = document["paths"].as_object().expect("paths");
    let expected = [
        "/apis/metrics.k8s.io/v1beta1/namespaces/{namespace}/pods",
        "/apis/metrics.k8s.io/v1beta1/namespaces/{namespace}/pods/{name}",
        "/apis/metrics.k8s.io/v1beta1/nodes",
        "/apis/metrics.k8s.io/v1beta1/nodes/{name}",
        "/apis/metrics.k8s.io/v1beta1/pods",
    ];
    assert!(
        expected.iter().all(|path| paths.contains_key(*path)),
        "{:?}",
        paths.keys()
    );
    let shown = &document["components"]["schemas"]["io.k8s.metrics.v1beta1.PodMetrics"];
    assert_eq!(shown["properties"]["containers"]["type"], "array");
}
