//! Container environment variables from `env`, `envFrom`, device plugins and service links.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use engenho_features::Feature;
use k8s_openapi::api::core::v1::{ConfigMap, Container, EnvVarSource, Secret, Service};

use crate::context::PodContext;
use crate::downward;
use crate::env_file::EnvFile;
use crate::error::SpecError;
use crate::expand::expand;
use crate::size::Budget;
use crate::{pods, services};

/// Names of objects in the pod's namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct References {
    /// ConfigMaps.
    pub config_maps: BTreeSet<String>,
    /// Secrets.
    pub secrets: BTreeSet<String>,
}

/// Returns the ConfigMaps and Secrets that a container's environment refers to.
pub fn referenced(container: &Container) -> References {
    let mut all = References::default();
    for from in container.env_from.iter().flatten() {
        all.config_maps
            .extend(from.config_map_ref.iter().map(|map| map.name.clone()));
        all.secrets
            .extend(from.secret_ref.iter().map(|secret| secret.name.clone()));
    }
    for from in container
        .env
        .iter()
        .flatten()
        .filter_map(|variable| variable.value_from.as_ref())
    {
        all.config_maps
            .extend(from.config_map_key_ref.iter().map(|map| map.name.clone()));
        all.secrets
            .extend(from.secret_key_ref.iter().map(|secret| secret.name.clone()));
    }
    all
}

/// Sources of environment variables other than the pod itself.
#[derive(Debug, Clone, Default)]
pub struct Sources<'a> {
    /// All Services of the pod's namespace and of `default`; others are ignored.
    pub services: &'a [Arc<Service>],
    /// The [`referenced`] ConfigMaps that exist, by name. After a failed read, do not build the environment: `optional`
    /// applies only to objects that do not exist.
    pub config_maps: BTreeMap<String, Arc<ConfigMap>>,
    /// The referenced Secrets that exist, by name.
    pub secrets: BTreeMap<String, Arc<Secret>>,
    /// Variables set by device plugins.
    pub granted: Vec<(String, String)>,
    /// The files of `fileKeyRef`, by volume name and path. The caller checks that they have the required keys.
    pub files: BTreeMap<(String, String), EnvFile>,
}

/// A container's environment, with unique names. Values are bytes because Secret data need not be UTF-8.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Environment {
    variables: Vec<(String, Vec<u8>)>,
    places: BTreeMap<String, usize>,
    /// The part of the size limit that the variables have not used.
    pub(crate) budget: Budget,
}

impl Environment {
    /// Returns the value of a variable.
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        let place = *self.places.get(name)?;
        self.variables.get(place).map(|(_, value)| value.as_slice())
    }

    /// Iterates over the variables: device plugins' first, then the container's in declaration order, then service
    /// links.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[u8])> {
        self.variables
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_slice()))
    }

    /// Sets a variable. An existing variable keeps its position.
    fn set(&mut self, name: &str, value: Vec<u8>) {
        match self.places.get(name) {
            Some(&place) => self.variables[place].1 = value,
            None => {
                self.places.insert(name.to_owned(), self.variables.len());
                self.variables.push((name.to_owned(), value));
            }
        }
    }

    /// Like `set`, but within the size limit.
    fn add(&mut self, name: &str, value: Vec<u8>) -> Result<(), SpecError> {
        self.budget.take(name.len() + value.len())?;
        self.set(name, value);
        Ok(())
    }

    /// Expands `$(NAME)` references in `text`. Returns `None` if the result would exceed `bytes_max`.
    pub(crate) fn expand(&self, text: &str, bytes_max: usize) -> Option<Vec<u8>> {
        expand(text, bytes_max, |name| self.get(name))
    }
}

/// Builds a container's environment. `addresses` are the pod IPs, and may be empty for a host-network pod, which uses
/// the node's.
///
/// # Errors
/// A required object or key is missing, a field reference is not supported, or the variables exceed the size limit.
pub fn environment(
    context: &PodContext<'_>,
    container: &Container,
    addresses: &[IpAddr],
    sources: &Sources<'_>,
) -> Result<Environment, SpecError> {
    let pod = context.pod;
    let links = pods::spec(pod).enable_service_links != Some(false);
    let mut own = Environment {
        budget: Budget::of(pod),
        ..Environment::default()
    };
    let of_services = services::variables(sources.services, pods::namespace(pod), links, &mut own.budget)?;
    from_objects(container, sources, &mut own)?;
    for variable in container.env.iter().flatten() {
        let value = match (variable.value.as_deref(), &variable.value_from) {
            (Some(text), _) if !text.is_empty() => {
                let service = |name: &str| of_services.get(name).map(String::as_bytes);
                let value = expand(text, own.budget.left(), |name| own.get(name).or_else(|| service(name)));
                Some(value.ok_or_else(|| own.budget.exceeded())?)
            }
            (_, Some(source)) => one(context, container, addresses, sources, source)?,
            _ => Some(Vec::new()),
        };
        // A missing optional value leaves the variable unset or unchanged.
        if let Some(value) = value {
            own.add(&variable.name, value)?;
        }
    }
    let mut all = Environment {
        budget: own.budget,
        ..Environment::default()
    };
    for (name, value) in &sources.granted {
        all.set(name, value.clone().into_bytes());
    }
    for (name, value) in own.variables {
        all.set(&name, value);
    }
    for (name, value) in of_services {
        if all.get(&name).is_none() {
            all.set(&name, value.into_bytes());
        }
    }
    Ok(all)
}

/// Sets all keys of the objects in `envFrom`.
fn from_objects(container: &Container, sources: &Sources<'_>, own: &mut Environment) -> Result<(), SpecError> {
    for from in container.env_from.iter().flatten() {
        let prefix = from.prefix.as_deref().unwrap_or_default();
        if let Some(wanted) = &from.config_map_ref {
            let Some(found) = sources.config_maps.get(&wanted.name) else {
                if wanted.optional == Some(true) {
                    continue;
                }
                return Err(SpecError::NoConfigMap(wanted.name.clone()));
            };
            for (key, value) in found.data.iter().flatten() {
                own.add(&format!("{prefix}{key}"), value.clone().into_bytes())?;
            }
        } else if let Some(wanted) = &from.secret_ref {
            let Some(found) = sources.secrets.get(&wanted.name) else {
                if wanted.optional == Some(true) {
                    continue;
                }
                return Err(SpecError::NoSecret(wanted.name.clone()));
            };
            for (key, value) in found.data.iter().flatten() {
                own.add(&format!("{prefix}{key}"), value.0.clone())?;
            }
        }
    }
    Ok(())
}

/// Resolves one `valueFrom`. Returns `None` if the source is optional and missing.
fn one(
    context: &PodContext<'_>,
    container: &Container,
    addresses: &[IpAddr],
    sources: &Sources<'_>,
    source: &EnvVarSource,
) -> Result<Option<Vec<u8>>, SpecError> {
    if let Some(field) = &source.field_ref {
        let value = downward::variable(context, addresses, field)?;
        return Ok(Some(value.into_bytes()));
    }
    if let Some(resource) = &source.resource_field_ref {
        let value = downward::variable_resource(context.pod, container, &context.node.allocatable, resource)?;
        return Ok(Some(value.into_bytes()));
    }
    let missing = |kind: &'static str, name: &str, key: &str| SpecError::NoKey {
        kind,
        namespace: pods::namespace(context.pod).to_owned(),
        name: name.to_owned(),
        key: key.to_owned(),
    };
    let (found, optional) = if let Some(wanted) = &source.config_map_key_ref {
        let found = match sources.config_maps.get(&wanted.name) {
            None => Err(SpecError::NoConfigMap(wanted.name.clone())),
            Some(map) => {
                let value = map.data.as_ref().and_then(|data| data.get(&wanted.key));
                let value = value.map(|value| value.clone().into_bytes());
                value.ok_or_else(|| missing("ConfigMap", &wanted.name, &wanted.key))
            }
        };
        (found, wanted.optional)
    } else if let Some(wanted) = &source.secret_key_ref {
        let found = match sources.secrets.get(&wanted.name) {
            None => Err(SpecError::NoSecret(wanted.name.clone())),
            Some(secret) => {
                let value = secret.data.as_ref().and_then(|data| data.get(&wanted.key));
                let value = value.map(|value| value.0.clone());
                value.ok_or_else(|| missing("Secret", &wanted.name, &wanted.key))
            }
        };
        (found, wanted.optional)
    } else if let Some(wanted) = &source.file_key_ref
        && context.node.features.enabled(Feature::EnvFiles)
    {
        let file = sources.files.get(&(wanted.volume_name.clone(), wanted.path.clone()));
        return Ok(file.and_then(|file| file.get(&wanted.key)).map(<[u8]>::to_vec));
    } else {
        return Ok(Some(Vec::new()));
    };
    match found {
        Err(_) if optional == Some(true) => Ok(None),
        found => found.map(Some),
    }
}

#[cfg(test)]
#[path = "env_tests.rs"]
mod tests;
