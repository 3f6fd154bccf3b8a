//! File contents of ConfigMap, Secret, downward API and projected volumes. All four are modelled as lists of sources.

use std::sync::Arc;

use engenho_apimachinery::quantity::amounts::Amounts;
use engenho_podspec::downward;
use k8s_openapi::api::core::v1::{
    ClusterTrustBundleProjection, ConfigMap, DownwardAPIVolumeFile, KeyToPath, Pod, ProjectedVolumeSource, Secret,
    ServiceAccountTokenProjection, Volume,
};

use super::atomic::File;
use super::budget::Files;
use super::certificates::{CertificateFiles, CertificateSource};
use super::trust_bundles::Bundles;
use crate::VolumeError;
use crate::layout::{CONFIG_MAP, DOWNWARD_API, PROJECTED, SECRET};

const DEFAULT_MODE: u32 = 0o644;
const MODE_BITS: u32 = 0o7777;
/// Mode of a token, certificate or trust bundle when the pod sets `runAsUser` or `fsGroup`.
const TOKEN_MODE: u32 = 0o600;

/// A ConfigMap, Secret, downward API or projected volume.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct FilesVolume {
    /// Plugin directory name of the volume type.
    pub plugin: &'static str,
    /// Default file mode.
    pub mode: u32,
    pub sources: Vec<Source>,
}

/// A source of files. If two sources write the same path, the later one wins.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Source {
    ConfigMap(KeySelection),
    Secret(KeySelection),
    Token(ServiceAccountTokenProjection),
    Downward(Vec<DownwardAPIVolumeFile>),
    TrustBundle(ClusterTrustBundleProjection),
    Certificate(CertificateSource),
}

/// Keys selected from a ConfigMap or Secret.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct KeySelection {
    pub name: String,
    /// If empty, every key is projected under its own name.
    pub items: Vec<KeyToPath>,
    pub is_optional: bool,
}

impl KeySelection {
    fn new(name: Option<&str>, items: Option<&Vec<KeyToPath>>, optional: Option<bool>) -> Self {
        Self {
            name: name.unwrap_or_default().to_owned(),
            items: items.cloned().unwrap_or_default(),
            is_optional: optional == Some(true),
        }
    }
}

/// Current content of a source. Lists of contents are in the order of the sources.
#[derive(Debug, Clone)]
pub(crate) enum Content {
    ConfigMap(Option<Arc<ConfigMap>>),
    Secret(Option<Arc<Secret>>),
    Token(String),
    TrustBundles(Arc<Bundles>),
    Certificate(CertificateFiles),
    /// The data comes from the pod itself.
    Downward,
    /// Fetching the source failed.
    Failed(String),
}

impl FilesVolume {
    /// Parses a volume. Returns `None` if it is not a file volume.
    ///
    /// # Errors
    /// The volume has an unsupported projection.
    pub(crate) fn of(pod: &Pod, volume: &Volume) -> Result<Option<Self>, String> {
        let new = |plugin, mode: Option<i32>, sources| Self {
            plugin,
            mode: bits(mode).unwrap_or(DEFAULT_MODE),
            sources,
        };
        let files = if let Some(map) = &volume.config_map {
            let selected = KeySelection::new(Some(&map.name), map.items.as_ref(), map.optional);
            new(CONFIG_MAP, map.default_mode, vec![Source::ConfigMap(selected)])
        } else if let Some(secret) = &volume.secret {
            let selected = KeySelection::new(secret.secret_name.as_deref(), secret.items.as_ref(), secret.optional);
            new(SECRET, secret.default_mode, vec![Source::Secret(selected)])
        } else if let Some(downward) = &volume.downward_api {
            let items = downward.items.clone().unwrap_or_default();
            new(DOWNWARD_API, downward.default_mode, vec![Source::Downward(items)])
        } else if let Some(projected) = &volume.projected {
            new(PROJECTED, projected.default_mode, projections(pod, projected)?)
        } else {
            return Ok(None);
        };
        Ok(Some(files))
    }

    /// Builds the files. `owner` and `has_group` come from the pod's security contexts: see [`crate::plan::Owners`].
    ///
    /// # Errors
    /// Lists every missing object and key, with upstream's messages, or says that the files exceed the size limit.
    pub(crate) fn fill(
        &self,
        payload: &mut Files,
        pod: &Pod,
        allocatable: &Amounts,
        contents: &[Content],
        owner: Option<u32>,
        has_group: bool,
    ) -> Result<(), VolumeError> {
        let credential = |data: Vec<u8>| File {
            data,
            mode: if owner.is_some() || has_group {
                TOKEN_MODE
            } else {
                self.mode
            },
            owner,
        };
        let mut missing = Vec::new();
        for (source, content) in self.sources.iter().zip(contents) {
            let added = match (source, content) {
                (_, Content::Failed(error)) => Err(error.clone()),
                (Source::ConfigMap(selected), Content::ConfigMap(found)) => {
                    self.config_map(selected, found.as_deref(), payload)
                }
                (Source::Secret(selected), Content::Secret(found)) => self.secret(selected, found.as_deref(), payload),
                (Source::Token(token), Content::Token(text)) => {
                    payload.insert(&token.path, credential(text.clone().into_bytes()))
                }
                (Source::TrustBundle(projection), Content::TrustBundles(all)) => match all.anchors(projection) {
                    Ok(anchors) => payload.insert(&projection.path, credential(anchors.into_bytes())),
                    Err(error) => Err(error.to_string()),
                },
                (Source::Certificate(_), Content::Certificate(files)) => files
                    .iter()
                    .try_for_each(|(path, data)| payload.insert(path, credential(data.clone()))),
                (Source::Downward(items), _) => self.downward(items, pod, allocatable, payload),
                _ => Err("internal error: a volume source was not fetched".to_owned()),
            };
            missing.extend(added.err());
            if payload.is_full() {
                break;
            }
        }
        match missing.as_slice() {
            [] => Ok(()),
            [only] => Err(VolumeError::Invalid(only.clone())),
            several => Err(VolumeError::Invalid(format!("[{}]", several.join(", ")))),
        }
    }

    fn file(&self, data: &[u8], mode: Option<i32>) -> File {
        File {
            data: data.to_vec(),
            mode: bits(mode).unwrap_or(self.mode),
            owner: None,
        }
    }

    fn config_map(&self, selected: &KeySelection, map: Option<&ConfigMap>, payload: &mut Files) -> Result<(), String> {
        let Some(map) = map else {
            return absent("configmap", selected);
        };
        let text = map
            .data
            .iter()
            .flatten()
            .map(|(key, text)| (key.as_str(), text.as_bytes()));
        let binary = map
            .binary_data
            .iter()
            .flatten()
            .map(|(key, data)| (key.as_str(), data.0.as_slice()));
        let missing = "configmap references non-existent config key";
        let get = |key: &str| {
            let text = map.data.as_ref().and_then(|data| data.get(key)).map(String::as_bytes);
            text.or_else(|| Some(map.binary_data.as_ref()?.get(key)?.0.as_slice()))
        };
        self.select(selected, text.chain(binary), get, missing, payload)
    }

    fn secret(&self, selected: &KeySelection, secret: Option<&Secret>, payload: &mut Files) -> Result<(), String> {
        let Some(secret) = secret else {
            return absent("secret", selected);
        };
        let data = secret
            .data
            .iter()
            .flatten()
            .map(|(key, data)| (key.as_str(), data.0.as_slice()));
        let get = |key: &str| Some(secret.data.as_ref()?.get(key)?.0.as_slice());
        self.select(selected, data, get, "references non-existent secret key", payload)
    }

    fn select<'a>(
        &self,
        selected: &KeySelection,
        mut all: impl Iterator<Item = (&'a str, &'a [u8])>,
        get: impl Fn(&str) -> Option<&'a [u8]>,
        missing: &str,
        payload: &mut Files,
    ) -> Result<(), String> {
        if selected.items.is_empty() {
            return all.try_for_each(|(key, data)| payload.insert(key, self.file(data, None)));
        }
        for item in &selected.items {
            match get(&item.key) {
                Some(data) => payload.insert(&item.path, self.file(data, item.mode))?,
                None if selected.is_optional => {}
                None => return Err(format!("{missing}: {}", item.key)),
            }
        }
        Ok(())
    }

    fn downward(
        &self,
        items: &[DownwardAPIVolumeFile],
        pod: &Pod,
        allocatable: &Amounts,
        payload: &mut Files,
    ) -> Result<(), String> {
        for item in items {
            let value = downward::file(pod, allocatable, item).map_err(|error| error.to_string())?;
            payload.insert(&item.path, self.file(value.as_bytes(), item.mode))?;
        }
        Ok(())
    }
}

fn bits(mode: Option<i32>) -> Option<u32> {
    mode.and_then(|mode| u32::try_from(mode).ok())
        .map(|mode| mode & MODE_BITS)
}

fn absent(kind: &str, selected: &KeySelection) -> Result<(), String> {
    if selected.is_optional {
        return Ok(());
    }
    Err(format!("{kind} {:?} not found", selected.name))
}

fn projections(pod: &Pod, projected: &ProjectedVolumeSource) -> Result<Vec<Source>, String> {
    let mut sources = Vec::new();
    for source in projected.sources.iter().flatten() {
        if let Some(map) = &source.config_map {
            let selected = KeySelection::new(Some(&map.name), map.items.as_ref(), map.optional);
            sources.push(Source::ConfigMap(selected));
        } else if let Some(secret) = &source.secret {
            let selected = KeySelection::new(Some(&secret.name), secret.items.as_ref(), secret.optional);
            sources.push(Source::Secret(selected));
        } else if let Some(token) = &source.service_account_token {
            sources.push(Source::Token(token.clone()));
        } else if let Some(downward) = &source.downward_api {
            sources.push(Source::Downward(downward.items.clone().unwrap_or_default()));
        } else if let Some(bundle) = &source.cluster_trust_bundle {
            sources.push(Source::TrustBundle(bundle.clone()));
        } else if let Some(certificate) = &source.pod_certificate {
            let certificate = CertificateSource::of(pod, certificate).map_err(|error| error.to_string())?;
            sources.push(Source::Certificate(certificate));
        }
    }
    Ok(sources)
}

#[cfg(test)]
#[path = "payload_tests.rs"]
mod tests;
