//! Authorization of the history: a user sees the objects that she may list or get today.
//!
//! A right within a namespace reaches back only to that namespace's creation, because an earlier namespace of the same
//! name may have been someone else's.

use std::collections::BTreeMap;

use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::status::GroupResource;
use engenho_apiserver::{Attributes, Identity, Status};

use crate::request::Stored;

/// Maximum number of remembered decisions.
const DECISIONS_MAX: usize = 10_000;

/// Refuses a node. Its rights cover what its pods need now, and not the earlier values of their Secrets.
///
/// # Errors
/// 403 for a node.
pub fn refuse_node(user: &Identity, path: &str) -> Result<(), Status> {
    let reason = "a node may not read earlier objects";
    match user.in_group("system:nodes") {
        true => Err(Status::forbidden_path(&user.user, "get", path, reason)),
        false => Ok(()),
    }
}

/// The rights of one request's user.
pub(crate) struct Access<'a> {
    server: &'a Loopback,
    user: &'a Identity,
    /// By resource, namespace and name. An empty name stands for a list.
    decisions: BTreeMap<(Stored, String, String), bool>,
}

impl<'a> Access<'a> {
    pub(crate) fn new(server: &'a Loopback, user: &'a Identity) -> Self {
        let decisions = BTreeMap::new();
        Self {
            server,
            user,
            decisions,
        }
    }

    async fn allows(&mut self, resource: &Stored, namespace: &str, name: &str) -> bool {
        let key = (resource.clone(), namespace.to_owned(), name.to_owned());
        if let Some(decision) = self.decisions.get(&key) {
            return *decision;
        }
        let attributes = Attributes {
            identity: self.user.clone(),
            resource_request: true,
            verb: if name.is_empty() { "list" } else { "get" }.to_owned(),
            group: resource.api_group().to_owned(),
            version: "*".to_owned(),
            resource: resource.plural.clone(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            ..Attributes::default()
        };
        let decision = self.server.allows(&attributes).await;
        if self.decisions.len() == DECISIONS_MAX {
            self.decisions.clear();
        }
        self.decisions.insert(key, decision);
        decision
    }

    /// Returns the first revision at which the user may see an object, or all of a resource if `name` is empty. That is
    /// 0 for a cluster-wide right, and `None` without any.
    pub(crate) async fn floor(&mut self, resource: &Stored, namespace: &str, name: &str) -> Option<u64> {
        if self.allows(resource, "", "").await {
            return Some(0);
        }
        let key = storage_key::cluster_scoped(storage_key::NAMESPACES, namespace);
        let stored = self.server.storage().client().store.get(key.as_bytes());
        let created = stored.map(|stored| stored.create_revision);
        if created.is_some() && !resource.is_namespaces() && self.allows(resource, namespace, "").await {
            return created;
        }
        if name.is_empty() {
            return None;
        }
        if self.allows(resource, "", name).await {
            return Some(0);
        }
        if created.is_some() && self.allows(resource, namespace, name).await {
            return created;
        }
        None
    }

    /// Returns the 403 for objects that the user may not read.
    pub(crate) fn forbidden(&self, resource: &Stored, name: &str) -> Status {
        let resource = GroupResource {
            group: resource.api_group(),
            resource: &resource.plural,
        };
        let message = format!(
            "User {:?} cannot read its history, which needs the right to get or list it",
            self.user.user
        );
        Status::forbidden(resource, name, &message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_reads_no_earlier_objects() {
        for (group, code) in [("system:nodes", Some(403)), ("system:authenticated", None)] {
            let user = Identity {
                groups: vec![group.to_owned()],
                ..Identity::default()
            };
            assert_eq!(refuse_node(&user, "/").err().map(|status| status.code), code);
        }
    }
}
