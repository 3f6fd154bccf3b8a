//! The scale of whatever has one: built-in workloads and custom resources, found by their kind.

use std::collections::BTreeMap;

use engenho_controller_runtime::{Client, ControlError, segment};
use parking_lot::Mutex;
use serde_json::Value;

/// Where a kind is served.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Place {
    /// `/api/v1` or `/apis/<group>/<version>`.
    base: String,
    plural: String,
    has_scale: bool,
}

/// Why there is no scale.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ScaleError {
    /// Nobody serves the kind.
    #[error("no matches for kind {kind:?} in group {group:?}")]
    Kind { kind: String, group: String },
    /// The kind has no scale.
    #[error("{0} does not implement the scale subresource")]
    Resource(String),
    /// The API refused.
    #[error(transparent)]
    Api(#[from] ControlError),
}

impl ScaleError {
    /// Whether the object isn't there.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Api(error) if error.is_not_found())
    }
}

/// The scale of an object.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Scale {
    path: String,
    /// As the API gave it.
    object: Value,
}

impl Scale {
    /// How many replicas are wanted.
    pub fn wanted(&self) -> i32 {
        number(&self.object["spec"]["replicas"])
    }

    /// How many there are.
    pub fn current(&self) -> i32 {
        number(&self.object["status"]["replicas"])
    }

    /// What selects its Pods, as a text.
    pub fn selector(&self) -> &str {
        self.object["status"]["selector"].as_str().unwrap_or_default()
    }

    /// Uid of the object.
    pub fn uid(&self) -> &str {
        self.object["metadata"]["uid"].as_str().unwrap_or_default()
    }
}

fn number(value: &Value) -> i32 {
    value
        .as_i64()
        .and_then(|number| i32::try_from(number).ok())
        .unwrap_or(0)
}

/// Group of an `apiVersion`.
pub(crate) fn group_of(api_version: &str) -> &str {
    api_version.split_once('/').map_or("", |(group, _)| group)
}

/// Reads and writes scales.
pub(crate) struct Scales {
    client: Client,
    /// By group and kind, the preferred version first.
    places: Mutex<BTreeMap<(String, String), Vec<Place>>>,
}

impl Scales {
    pub fn new(client: Client) -> Self {
        Self {
            client,
            places: Mutex::default(),
        }
    }

    /// The scale of an object.
    pub async fn get(&self, group: &str, kind: &str, namespace: &str, name: &str) -> Result<Scale, ScaleError> {
        let mut first = None;
        for place in self.places(group, kind).await? {
            let path = format!(
                "{}/namespaces/{}/{}/{}/scale",
                place.base,
                segment(namespace),
                place.plural,
                segment(name)
            );
            match self.client.get(&path).await {
                Ok(object) => return Ok(Scale { path, object }),
                Err(error) if error.is_not_found() && !place.has_scale => {
                    first.get_or_insert(ScaleError::Resource(dotted(&place.plural, group)));
                }
                Err(error) => {
                    first.get_or_insert(error.into());
                }
            }
        }
        // The kind may be served elsewhere by now.
        self.places.lock().remove(&(group.to_owned(), kind.to_owned()));
        Err(first.unwrap_or_else(|| ScaleError::Kind {
            kind: kind.to_owned(),
            group: group.to_owned(),
        }))
    }

    /// Sets how many replicas are wanted, unless the object has changed.
    pub async fn set(&self, scale: &Scale, replicas: i32) -> Result<(), ControlError> {
        let mut object = scale.object.clone();
        object["spec"]["replicas"] = replicas.into();
        self.client.replace(&scale.path, &object).await.map(drop)
    }

    /// The resource of a kind, as `plural.group`.
    pub async fn resource(&self, group: &str, kind: &str) -> Result<String, ScaleError> {
        let places = self.places(group, kind).await?;
        Ok(places
            .first()
            .map(|place| dotted(&place.plural, group))
            .unwrap_or_default())
    }

    async fn places(&self, group: &str, kind: &str) -> Result<Vec<Place>, ScaleError> {
        let key = (group.to_owned(), kind.to_owned());
        if let Some(known) = self.places.lock().get(&key) {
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
        let mut places = Vec::new();
        for base in bases {
            // A version whose server doesn't answer must not hide the others.
            let Ok(list) = self.client.get(&base).await else {
                continue;
            };
            places.extend(place_in(&base, kind, &list));
        }
        if places.is_empty() {
            return Err(none());
        }
        self.places.lock().insert(key, places.clone());
        Ok(places)
    }

    /// Paths of the versions of a group, the preferred one first; `None` if there is no such group.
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

/// Where a kind is in the list of resources of a version.
fn place_in(base: &str, kind: &str, list: &Value) -> Option<Place> {
    let resources = list["resources"].as_array()?;
    let name = |resource: &Value| resource["name"].as_str().map(str::to_owned);
    let is_meant = |resource: &&Value| resource["kind"] == kind && resource["namespaced"] == true;
    let plural = resources
        .iter()
        .filter(is_meant)
        .filter_map(name)
        .find(|name| !name.contains('/'))?;
    let scale = format!("{plural}/scale");
    Some(Place {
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
    fn a_kind_is_found_among_resources() {
        let list = json!({"resources": [
            {"name": "deployments/status", "kind": "Deployment", "namespaced": true},
            {"name": "deployments", "kind": "Deployment", "namespaced": true},
            {"name": "deployments/scale", "kind": "Scale", "namespaced": true},
            {"name": "jobs", "kind": "Job", "namespaced": true},
        ]});
        let found = place_in("/apis/apps/v1", "Deployment", &list).unwrap();
        assert_eq!((found.plural.as_str(), found.has_scale), ("deployments", true));
        assert!(!place_in("/apis/apps/v1", "Job", &list).unwrap().has_scale);
        assert_eq!(place_in("/apis/apps/v1", "Scale", &list), None);
        assert_eq!((group_of("apps/v1"), group_of("v1")), ("apps", ""));
    }
}
