//! The parsing of requests, and the keys that they select.

use std::collections::BTreeMap;

use engenho_apimachinery::storage_key::Segments;
use engenho_apiserver::Status;
use engenho_catalog::Catalog;

use crate::api::{At, EntriesQuery, LIMIT_MAX, ObjectsQuery, Selector};
use crate::churn;

/// Maximum length of a parameter.
const VALUE_BYTES_MAX: usize = 1024;

struct Parameters(BTreeMap<String, String>);

impl Parameters {
    fn parse(query: &str) -> Result<Self, Status> {
        let pairs = form_urlencoded::parse(query.as_bytes()).filter(|(_, value)| !value.is_empty());
        let mut pairs: BTreeMap<String, String> = pairs.map(|(name, value)| (name.into(), value.into())).collect();
        // The filters have applied this one.
        pairs.remove("timeout");
        match pairs.iter().find(|(_, value)| value.len() > VALUE_BYTES_MAX) {
            Some((name, _)) => Err(Status::bad_request(format!("the parameter {name:?} is too long"))),
            None => Ok(Self(pairs)),
        }
    }

    fn number(&mut self, name: &str) -> Result<Option<u64>, Status> {
        let number = self.0.remove(name).map(|text| text.parse()).transpose();
        number.map_err(|_| Status::bad_request(format!("the parameter {name} must be a whole number")))
    }

    /// Takes the selector, which must be the last parameters.
    fn into_selector(mut self) -> Result<Selector, Status> {
        let [namespace, resource, name] = ["namespace", "resource", "name"].map(|name| self.0.remove(name));
        if let Some(unknown) = self.0.keys().next() {
            return Err(Status::bad_request(format!("unknown parameter {unknown:?}")));
        }
        if [&namespace, &resource, &name]
            .into_iter()
            .flatten()
            .any(|value| value.contains('/'))
        {
            return Err(Status::bad_request(
                "a namespace, resource or name must not contain a slash",
            ));
        }
        if name.is_some() && resource.is_none() {
            return Err(Status::bad_request("the parameter name needs a resource"));
        }
        Ok(Selector {
            namespace,
            resource,
            name,
        })
    }
}

pub(crate) fn entries_query(query: &str) -> Result<EntriesQuery, Status> {
    let mut parameters = Parameters::parse(query)?;
    Ok(EntriesQuery {
        since_ms: parameters.number("sinceMs")?,
        until_ms: parameters.number("untilMs")?,
        limit: parameters
            .number("limit")?
            .map(|limit| limit.clamp(1, LIMIT_MAX as u64) as usize),
        next: parameters.0.remove("next"),
        selector: parameters.into_selector()?,
    })
}

pub(crate) fn objects_query(query: &str) -> Result<ObjectsQuery, Status> {
    let mut parameters = Parameters::parse(query)?;
    let before_deletion = parameters.0.remove("beforeDeletion");
    let at = match (
        parameters.number("atMs")?,
        parameters.number("revision")?,
        before_deletion.as_deref(),
    ) {
        (Some(unix_ms), None, None) => At::Time(unix_ms),
        (None, Some(revision), None) => At::Revision(revision),
        (None, None, Some("true")) => At::BeforeDeletion,
        _ => {
            return Err(Status::bad_request(
                "give one of atMs, revision and beforeDeletion=true",
            ));
        }
    };
    Ok(ObjectsQuery {
        at,
        next: parameters.0.remove("next"),
        selector: parameters.into_selector()?,
    })
}

/// Returns the error for a `next` that no page gave.
pub(crate) fn bad_token() -> Status {
    Status::bad_request("the parameter next is not the token of a page")
}

/// A resource as keys name it: the core group is `core`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stored {
    pub group: String,
    pub plural: String,
}

impl Stored {
    pub(crate) fn new(group: &str, plural: &str) -> Self {
        Self {
            group: if group.is_empty() { "core" } else { group }.to_owned(),
            plural: plural.to_owned(),
        }
    }

    pub(crate) fn of(key: &Segments<'_>) -> Self {
        Self::new(key.group, key.plural)
    }

    pub(crate) fn api_group(&self) -> &str {
        if self.group == "core" { "" } else { &self.group }
    }

    pub(crate) fn is_namespaces(&self) -> bool {
        self.group == "core" && self.plural == "namespaces"
    }

    /// Returns the form of [`Selector::resource`].
    pub(crate) fn name(&self) -> String {
        match self.api_group() {
            "" => self.plural.clone(),
            group => format!("{}.{group}", self.plural),
        }
    }
}

/// A selector in terms of keys. A Namespace object is in its own namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    /// Empty for a cluster-scoped resource.
    pub namespace: Option<String>,
    pub resource: Option<Stored>,
    pub name: Option<String>,
}

impl Selection {
    pub(crate) fn new(selector: &Selector, catalog: &Catalog) -> Self {
        let Selector {
            mut namespace,
            resource,
            name,
        } = selector.clone();
        let resource = resource.map(|resource| {
            let (plural, group) = resource.split_once('.').unwrap_or((resource.as_str(), ""));
            let served = catalog.preferred(group, plural);
            let stored = Stored::new(served.map_or(group, |served| served.storage_group_version().0), plural);
            if stored.is_namespaces() {
                namespace.clone_from(&name);
            } else if served.is_some_and(|served| !served.namespaced) {
                namespace = Some(String::new());
            }
            stored
        });
        Self {
            namespace,
            resource,
            name,
        }
    }

    pub(crate) fn has_namespace(&self, namespace: &str) -> bool {
        self.namespace.as_ref().is_none_or(|selected| selected == namespace)
    }

    pub(crate) fn has(&self, key: &Segments<'_>) -> bool {
        let is_resource = |resource: &Stored| resource.group == key.group && resource.plural == key.plural;
        self.has_namespace(churn::namespace(key))
            && self.resource.as_ref().is_none_or(is_resource)
            && self.name.as_ref().is_none_or(|name| name == key.name)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn query(url: &str) -> &str {
        url.split_once('?').unwrap().1
    }

    proptest! {
        #[test]
        fn queries_survive_their_urls(name in "[^/]{1,20}", next in ".{1,20}", number in 1..1000u64) {
            let selector = Selector { namespace: None, resource: Some("a.b".into()), name: Some(name) };
            let (next, limit) = (Some(next), Some(number as usize));
            let entries = EntriesQuery { selector: selector.clone(), since_ms: Some(number), until_ms: None, limit, next: next.clone() };
            prop_assert_eq!(entries_query(query(&entries.url())).unwrap(), entries);
            for at in [At::Time(number), At::Revision(number), At::BeforeDeletion] {
                let objects = ObjectsQuery { selector: selector.clone(), at, next: next.clone() };
                prop_assert_eq!(objects_query(query(&objects.url())).unwrap(), objects);
            }
        }
    }

    #[test]
    fn bad_parameters_are_refused() {
        for bad in [
            "name=a",
            "since=1",
            "sinceMs=-1",
            "namespace=a/b",
            &format!("next={}", "x".repeat(2000)),
        ] {
            assert_eq!(entries_query(bad).unwrap_err().code, 400, "{bad}");
        }
        for bad in ["namespace=a", "atMs=1&revision=2", "beforeDeletion=no"] {
            assert_eq!(objects_query(bad).unwrap_err().code, 400, "{bad}");
        }
    }
}
