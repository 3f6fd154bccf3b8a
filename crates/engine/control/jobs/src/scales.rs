//! Client of the `scale` subresource of built-in workloads and custom resources. Kinds are resolved through discovery.

use std::collections::BTreeMap;

use engenho_controller_runtime::{Client, ControlError, segment};
use parking_lot::Mutex;
use serde_json::Value;

/// The API path and resource of a kind in one version.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RestMapping {
    /// `/api/v1` or `/apis/<group>/<version>`.
    base: String,
    plural: String,
    has_scale: bool,
}

/// Error of reading a Scale.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScaleError {
    /// The kind is not served.
    #[error("no matches for kind {kind:?} in group {group:?}")]
    Kind { kind: String, group: String },
    /// The resource has no `scale` subresource.
    #[error("{0} does not implement the scale subresource")]
    Resource(String),
    /// The request failed.
    #[error(transparent)]
    Api(#[from] ControlError),
}

impl ScaleError {
    /// Returns whether the object was not found.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Self::Api(error) if error.is_not_found())
    }
}

/// The Scale of an object.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Scale {
    path: String,
    /// The Scale as returned by the API.
    object: Value,
}

impl Scale {
    /// Returns `spec.replicas`.
    pub(crate) fn wanted(&self) -> i32 {
        number(&self.object["spec"]["replicas"])
    }

    /// Returns `status.replicas`.
    pub(crate) fn current(&self) -> i32 {
        number(&self.object["status"]["replicas"])
    }

    /// Returns `status.selector`.
    pub(crate) fn selector(&self) -> &str {
        self.object["status"]["selector"].as_str().unwrap_or_default()
    }

    /// Returns the UID of the scaled object.
    pub(crate) fn uid(&self) -> &str {
        self.object["metadata"]["uid"].as_str().unwrap_or_default()
    }
}

fn number(value: &Value) -> i32 {
    value
        .as_i64()
        .and_then(|number| i32::try_from(number).ok())
        .unwrap_or(0)
}

/// Returns the group of an `apiVersion`.
pub(crate) fn group_of(api_version: &str) -> &str {
    api_version.split_once('/').map_or("", |(group, _)| group)
}

/// Reads and updates Scales.
pub(crate) struct Scales {
    client: Client,
    /// Discovery cache by group and kind, with the preferred version first.
    mappings: Mutex<BTreeMap<(String, String), Vec<RestMapping>>>,
}

impl Scales {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            mappings: Mutex::default(),
        }
    }

    /// The Scale of an object.
    pub(crate) async fn get(&self, group: &str, kind: &str, namespace: &str, name: &str) -> Result<Scale, ScaleError> {
        let mut first = None;
        for mapping in self.mappings(group, kind).await? {
            let path = format!(
                "{}/namespaces/{}/{}/{}/scale",
                mapping.base,
                segment(namespace),
                mapping.plural,
                segment(name)
            );
            match self.client.get(&path).await {
                Ok(object) => return Ok(Scale { path, object }),
                Err(error) if error.is_not_found() && !mapping.has_scale => {
                    first.get_or_insert(ScaleError::Resource(dotted(&mapping.plural, group)));
                }
                Err(error) => {
                    first.get_or_insert(error.into());
                }
            }
        }
        // The cached mapping may be stale.
        self.mappings.lock().remove(&(group.to_owned(), kind.to_owned()));
        Err(first.unwrap_or_else(|| ScaleError::Kind {
            kind: kind.to_owned(),
            group: group.to_owned(),
        }))
    }

    /// Updates `spec.replicas`. Fails with a conflict if the object has changed.
    pub(crate) async fn set(&self, scale: &Scale, replicas: i32) -> Result<(), ControlError> {
        let mut object = scale.object.clone();
        object["spec"]["replicas"] = replicas.into();
        self.client.replace(&scale.path, &object).await.map(drop)
    }

    /// Returns the resource of a kind as `plural.group`.
    pub(crate) async fn resource(&self, group: &str, kind: &str) -> Result<String, ScaleError> {
        let mappings = self.mappings(group, kind).await?;
        Ok(mappings
            .first()
            .map(|mapping| dotted(&mapping.plural, group))
            .unwrap_or_default())
    }

    async fn mappings(&self, group: &str, kind: &str) -> Result<Vec<RestMapping>, ScaleError> {
        let key = (group.to_owned(), kind.to_owned());
        if let Some(known) = self.mappings.lock().get(&key) {
            return Ok(known.clone());
        }
        let none = || ScaleError::Kind {
            kind: kind.to_owned(),
            group: group.to_owned(),
        };
        let bases = if group.is_empty() {
            vec!["/api/v1".to_owned()]
        } else {
            self.versions(group).await?.ok_or_else(none)?
        };
        let mut mappings = Vec::new();
        for base in bases {
            // An unavailable version must not hide the others.
            let Ok(list) = self.client.get(&base).await else {
                continue;
            };
            mappings.extend(mapping_in(&base, kind, &list));
        }
        if mappings.is_empty() {
            return Err(none());
        }
        self.mappings.lock().insert(key, mappings.clone());
        Ok(mappings)
    }

    /// Returns the paths of a group's versions, the preferred one first, or `None` if the group does not exist.
    async fn versions(&self, group: &str) -> Result<Option<Vec<String>>, ControlError> {
        let found = match self.client.get(&format!("/apis/{}", segment(group))).await {
            Ok(found) => found,
            Err(error) if error.is_not_found() => return Ok(None),
            Err(error) => return Err(error),
        };
        let preferred = found["preferredVersion"]["groupVersion"].as_str();
        let all = found["versions"].as_array().into_iter().flatten();
        let all = all.filter_map(|version| version["groupVersion"].as_str());
        let rest = all.filter(|version| Some(*version) != preferred);
        Ok(Some(
            preferred
                .into_iter()
                .chain(rest)
                .map(|version| format!("/apis/{version}"))
                .collect(),
        ))
    }
}

fn dotted(plural: &str, group: &str) -> String {
    if group.is_empty() {
        plural.to_owned()
    } else {
        format!("{plural}.{group}")
    }
}

/// Finds a kind in a version's APIResourceList.
fn mapping_in(base: &str, kind: &str, list: &Value) -> Option<RestMapping> {
    let resources = list["resources"].as_array()?;
    let name = |resource: &Value| resource["name"].as_str().map(str::to_owned);
    let is_meant = |resource: &&Value| resource["kind"] == kind && resource["namespaced"] == true;
    let plural = resources
        .iter()
        .filter(is_meant)
        .filter_map(name)
        .find(|name| !name.contains('/'))?;
    let scale = format!("{plural}/scale");
    Some(RestMapping {
        base: base.to_owned(),
        has_scale: resources.iter().any(|resource| resource["name"] == scale.as_str()),
        plural,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kind_is_resolved_from_discovery() {
        let list = json!({"resources": [
            {"name": "deployments/status", "kind": "Deployment", "namespaced": true},
            {"name": "deployments", "kind": "Deployment", "namespaced": true},
            {"name": "deployments/scale", "kind": "Scale", "namespaced": true},
            {"name": "jobs", "kind": "Job", "namespaced": true},
        ]});
        let found = mapping_in("/apis/apps/v1", "Deployment", &list).unwrap();
        assert_eq!((found.plural.as_str(), found.has_scale), ("deployments", true));
        assert!(!mapping_in("/apis/apps/v1", "Job", &list).unwrap().has_scale);
        assert_eq!(mapping_in("/apis/apps/v1", "Scale", &list), None);
        assert_eq!((group_of("apps/v1"), group_of("v1")), ("apps", ""));
    }
}
