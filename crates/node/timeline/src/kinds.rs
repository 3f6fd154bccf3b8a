//! Resolution of kubectl's names for a kind, also for that of a deleted CRD.

use std::collections::BTreeSet;

use engenho_apimachinery::json::{items, text};
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::{Identity, Status};
use engenho_history::api::{At, EntriesQuery, LIMIT_MAX, ObjectsQuery, Page, Past, Selector, Verb};

use crate::{SYSTEM, history};

const CRDS: &str = "customresourcedefinitions.apiextensions.k8s.io";
/// Maximum number of deleted CRDs that one request reads.
const DELETED_MAX: usize = 64;

/// A resource, as the history names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolved {
    /// The plural with its group: `configmaps`, or `deployments.apps`.
    pub resource: String,
    /// True if its objects are in namespaces.
    pub is_namespaced: bool,
}

/// The names of a resource.
struct Names<'a> {
    group: &'a str,
    version: &'a str,
    plural: &'a str,
    /// The singular, the kind and the short names.
    others: Vec<&'a str>,
    is_namespaced: bool,
}

impl Names<'_> {
    /// Matches `NAME`, `NAME.GROUP` and `NAME.VERSION.GROUP`. As in kubectl, the group may be cut at a dot.
    fn resolve(&self, wanted: &str) -> Option<Resolved> {
        let (name, group) = wanted.split_once('.').unwrap_or((wanted, ""));
        let mut names = self.others.iter().chain([&self.plural]);
        let is_group = |own: String| group.is_empty() || own.starts_with(&format!("{group}."));
        let is_match = names.any(|own| !own.is_empty() && own.eq_ignore_ascii_case(name))
            && (is_group(format!("{}.", self.group)) || is_group(format!("{}.{}.", self.version, self.group)));
        is_match.then(|| Resolved {
            resource: match self.group {
                "" => self.plural.to_owned(),
                group => format!("{}.{group}", self.plural),
            },
            is_namespaced: self.is_namespaced,
        })
    }
}

/// Resolves a kind, a plural or a short name, with or without its group. Like discovery, this needs no right.
///
/// # Errors
/// 400 if neither a served resource nor a CRD in the history has that name.
pub async fn resolve(server: &Loopback, wanted: &str) -> Result<Resolved, Status> {
    let served = server.catalog().resources().find_map(|resource| {
        let others = [&resource.singular, &resource.kind]
            .into_iter()
            .chain(&resource.short_names);
        let names = Names {
            group: &resource.group,
            version: &resource.version,
            plural: &resource.plural,
            others: Vec::from_iter(others.map(|name| &**name)),
            is_namespaced: resource.namespaced,
        };
        names.resolve(wanted)
    });
    let unknown = || format!("the server has no resource type {wanted:?}: see `kubectl api-resources`");
    match served {
        Some(served) => Ok(served),
        None => deleted(server, wanted)
            .await?
            .ok_or_else(|| Status::bad_request(unknown())),
    }
}

async fn deleted(server: &Loopback, wanted: &str) -> Result<Option<Resolved>, Status> {
    let system = Identity {
        user: SYSTEM.0.to_owned(),
        groups: vec![SYSTEM.1.to_owned()],
        ..Identity::default()
    };
    let selector = |name| Selector {
        namespace: None,
        resource: Some(CRDS.to_owned()),
        name,
    };
    let query = EntriesQuery {
        selector: selector(None),
        limit: Some(LIMIT_MAX),
        ..EntriesQuery::default()
    };
    let page: Page = history::get(server, &system, &query.url()).await?;
    let deletions = page.entries.into_iter().filter(|entry| entry.verb == Verb::Delete);
    // A CRD is named after its plural, which mostly begins like its other names.
    let prefix = wanted.get(..3).unwrap_or(wanted).to_ascii_lowercase();
    let names =
        BTreeSet::from_iter(deletions.map(|entry| (!entry.object.name.starts_with(&prefix), entry.object.name)));
    for (_, name) in names.into_iter().take(DELETED_MAX) {
        let query = ObjectsQuery {
            selector: selector(Some(name)),
            at: At::BeforeDeletion,
            next: None,
        };
        let Past::Found(past) = history::get(server, &system, &query.url()).await? else {
            continue;
        };
        let Some(spec) = past.items.first().map(|crd| &crd.object["spec"]) else {
            continue;
        };
        let others = [&spec["names"]["singular"], &spec["names"]["kind"]].into_iter();
        let names = Names {
            group: text(&spec["group"]),
            version: text(&spec["versions"][0]["name"]),
            plural: text(&spec["names"]["plural"]),
            others: Vec::from_iter(others.chain(items(&spec["names"]["shortNames"])).map(text)),
            is_namespaced: spec["scope"] == "Namespaced",
        };
        if let Some(resolved) = names.resolve(wanted) {
            return Ok(Some(resolved));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubectl_spellings_resolve() {
        let names = Names {
            group: "networking.k8s.io",
            version: "v1",
            plural: "ingresses",
            others: vec!["", "Ingress", "ing"],
            is_namespaced: true,
        };
        for name in [
            "ing",
            "INGRESS",
            "ingresses.networking.k8s.io",
            "ing.networking",
            "ingress.v1.networking.k8s.io",
        ] {
            assert_eq!(names.resolve(name).unwrap().resource, "ingresses.networking.k8s.io");
        }
        for name in ["", ".", "in", "ing.apps", "ing.net", "ing.v2.networking.k8s.io"] {
            assert_eq!(names.resolve(name), None, "{name}");
        }
    }
}
