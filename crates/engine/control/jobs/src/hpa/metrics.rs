//! HPA client of the resource, custom and external metrics APIs.

use std::sync::Arc;

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::selector::SelectorError;
use engenho_apimachinery::{duration, try_label_selector};
use engenho_controller_runtime::{Client, ControlError, segment, times};
use k8s_openapi::api::autoscaling::v2::{CrossVersionObjectReference, MetricIdentifier};
use serde_json::Value;

use super::calc::{ByPod, PodMetric};
use crate::scales::{ScaleError, Scales, group_of};

/// Default sampling window of a custom metric.
const WINDOW_MS: u64 = 60_000;
const CUSTOM: &str = "custom.metrics.k8s.io";

/// Error of fetching a metric.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MetricsError {
    #[error("unable to fetch metrics from {api} metrics API: {why}")]
    Fetch { api: &'static str, why: String },
    #[error("no metrics returned from {0} metrics API")]
    Empty(&'static str),
    #[error(transparent)]
    Selector(#[from] SelectorError),
    #[error(transparent)]
    Kind(#[from] ScaleError),
}

/// Fetches metrics through the aggregation layer.
pub(crate) struct MetricsClient {
    client: Client,
    scales: Arc<Scales>,
}

fn text(selector: &MetricIdentifier) -> Result<String, SelectorError> {
    let selector = selector.selector.as_ref();
    let selector = selector.map(|selector| try_label_selector!(selector)).transpose()?;
    Ok(selector.map(|selector| selector.to_string()).unwrap_or_default())
}

/// Appends the non-empty query parameters to a path.
fn with(path: String, parameters: &[(&str, &str)]) -> String {
    let query = parameters.iter().filter(|(_, value)| !value.is_empty());
    let query: Vec<String> = query
        .map(|(name, value)| format!("{name}={}", segment(value)))
        .collect();
    if query.is_empty() {
        path
    } else {
        format!("{path}?{}", query.join("&"))
    }
}

fn at(item: &Value) -> u64 {
    item["timestamp"].as_str().and_then(times::parse).unwrap_or(0)
}

impl MetricsClient {
    pub(crate) fn new(client: Client, scales: Arc<Scales>) -> Self {
        Self { client, scales }
    }

    async fn items(&self, api: &'static str, path: &str) -> Result<Vec<Value>, MetricsError> {
        let mut list = self.client.get(path).await.map_err(|error| MetricsError::Fetch {
            api,
            why: match error {
                ControlError::Api { message, .. } => message,
                other => other.to_string(),
            },
        })?;
        match list["items"].take() {
            Value::Array(items) if !items.is_empty() => Ok(items),
            _ => Err(MetricsError::Empty(api)),
        }
    }

    /// Fetches the selected Pods' usage of a resource, for one container or for all.
    pub(crate) async fn resource(
        &self,
        namespace: &str,
        selector: &str,
        resource: &str,
        container: Option<&str>,
    ) -> Result<ByPod, MetricsError> {
        let path = format!("/apis/metrics.k8s.io/v1beta1/namespaces/{}/pods", segment(namespace));
        let items = self
            .items("resource", &with(path, &[("labelSelector", selector)]))
            .await?;
        Ok(items
            .iter()
            .filter_map(|item| used(item, resource, container))
            .collect())
    }

    /// Returns the path of the custom metrics API's preferred version.
    async fn custom(&self) -> String {
        let group = self.client.get(&format!("/apis/{CUSTOM}")).await.unwrap_or_default();
        let preferred = group["preferredVersion"]["groupVersion"].as_str();
        format!("/apis/{}", preferred.unwrap_or("custom.metrics.k8s.io/v1beta2"))
    }

    /// Fetches a custom metric of the selected Pods.
    pub(crate) async fn pods(
        &self,
        namespace: &str,
        selector: &str,
        metric: &MetricIdentifier,
    ) -> Result<ByPod, MetricsError> {
        let wanted = text(metric)?;
        let path = format!(
            "{}/namespaces/{}/pods/*/{}",
            self.custom().await,
            segment(namespace),
            segment(&metric.name)
        );
        let path = with(path, &[("labelSelector", selector), ("metricLabelSelector", &wanted)]);
        let items = self.items("custom", &path).await?;
        let value = |item: &Value| {
            let name = item["describedObject"]["name"].as_str()?.to_owned();
            let window_ms = item["windowSeconds"]
                .as_u64()
                .map_or(WINDOW_MS, |seconds| seconds.saturating_mul(1000));
            let milli = Quantity::read(&item["value"]).ok()?.milli_value();
            Some((
                name,
                PodMetric {
                    milli,
                    at: at(item),
                    window_ms,
                },
            ))
        };
        Ok(items.iter().filter_map(value).collect())
    }

    /// Fetches a custom metric of one object, in milli-units.
    pub(crate) async fn object(
        &self,
        namespace: &str,
        object: &CrossVersionObjectReference,
        metric: &MetricIdentifier,
    ) -> Result<i64, MetricsError> {
        let wanted = text(metric)?;
        let group = group_of(object.api_version.as_deref().unwrap_or_default());
        let (base, namespace, name) = (self.custom().await, segment(namespace), segment(&metric.name));
        let path = if group.is_empty() && object.kind == "Namespace" {
            format!("{base}/namespaces/{namespace}/metrics/{name}")
        } else {
            let resource = self.scales.resource(group, &object.kind).await?;
            format!(
                "{base}/namespaces/{namespace}/{resource}/{}/{name}",
                segment(&object.name)
            )
        };
        let items = self
            .items("custom", &with(path, &[("metricLabelSelector", &wanted)]))
            .await?;
        Ok(items
            .first()
            .map_or(0, |item| Quantity::of(&item["value"]).milli_value()))
    }

    /// Fetches the sum of an external metric, in milli-units.
    pub(crate) async fn external(&self, namespace: &str, metric: &MetricIdentifier) -> Result<i64, MetricsError> {
        let wanted = text(metric)?;
        let (namespace, name) = (segment(namespace), segment(&metric.name));
        let path = format!("/apis/external.metrics.k8s.io/v1beta1/namespaces/{namespace}/{name}");
        let items = self
            .items("external", &with(path, &[("labelSelector", &wanted)]))
            .await?;
        let values = items.iter().map(|item| Quantity::of(&item["value"]).milli_value());
        Ok(values.fold(0, i64::saturating_add))
    }
}

/// Parses a PodMetrics item into the Pod's name and sample. Returns `None` if a container's value is missing.
fn used(item: &Value, resource: &str, container: Option<&str>) -> Option<(String, PodMetric)> {
    let name = item["metadata"]["name"].as_str()?.to_owned();
    let containers = item["containers"].as_array().filter(|all| !all.is_empty())?;
    let milli = |one: &Value| Quantity::read(&one["usage"][resource]).ok().map(Quantity::milli_value);
    let milli = match container {
        Some(name) => milli(containers.iter().find(|one| one["name"] == name)?)?,
        None => containers
            .iter()
            .try_fold(0_i64, |sum, one| Some(sum.saturating_add(milli(one)?)))?,
    };
    let window_ns = item["window"].as_str().and_then(duration::parse).unwrap_or(0);
    let window_ms = u64::try_from(window_ns / 1_000_000).unwrap_or(0);
    Some((
        name,
        PodMetric {
            milli,
            at: at(item),
            window_ms,
        },
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pod_usage_is_the_sum_of_its_containers() {
        let item = json!({
            "metadata": {"name": "p"}, "timestamp": "1970-01-01T00:00:10Z", "window": "17.104s",
            "containers": [
                {"name": "a", "usage": {"cpu": "250m", "memory": "1Mi"}},
                {"name": "b", "usage": {"cpu": "1010123648n"}},
            ],
        });
        let milli = |resource, container| used(&item, resource, container).map(|(_, used)| used.milli);
        assert_eq!(milli("cpu", None), Some(1261));
        assert_eq!(milli("cpu", Some("a")), Some(250));
        assert_eq!(milli("memory", None), None);
        assert_eq!(milli("memory", Some("a")), Some((1 << 20) * 1000));
        let (name, used) = used(&item, "cpu", None).unwrap();
        assert_eq!((name.as_str(), used.at, used.window_ms), ("p", 10_000, 17_104));
    }

    #[test]
    fn parameters_are_escaped() {
        let path = with(
            "/p".into(),
            &[("labelSelector", "a=b,c in (d)"), ("metricLabelSelector", "")],
        );
        assert_eq!(path, "/p?labelSelector=a%3Db%2Cc%20in%20%28d%29");
    }
}
