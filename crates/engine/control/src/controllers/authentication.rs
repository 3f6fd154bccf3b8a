//! Cluster authentication trust controller: publishes the ConfigMap `extension-apiserver-authentication`, with which
//! aggregated API servers authenticate requests.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches};
use k8s_openapi::api::core::v1::ConfigMap;

const NAMESPACE: &str = "kube-system";
const NAME: &str = "extension-apiserver-authentication";

/// Publishes the client CA and the front-proxy CA.
pub(crate) struct ClusterAuthenticationTrust {
    client: TypedClient,
    entries: BTreeMap<String, String>,
}

impl ClusterAuthenticationTrust {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        let deps = &context.deps;
        Self::publishing(context, entries(&deps.root_ca_pem, deps.front_proxy_ca_pem.as_deref()))
    }

    pub(crate) fn publishing(context: &ControllerContext, entries: BTreeMap<String, String>) -> Self {
        Self {
            client: context.privileged_client("kube-apiserver"),
            entries,
        }
    }
}

/// Returns the entries to publish. Other entries of the ConfigMap are left alone.
fn entries(root_ca_pem: &str, front_proxy_ca_pem: Option<&str>) -> BTreeMap<String, String> {
    let mut entries = BTreeMap::new();
    let mut put = |key: &str, text: &str| {
        entries.insert(key.to_owned(), text.to_owned());
    };
    put("client-ca-file", root_ca_pem);
    if let Some(pem) = front_proxy_ca_pem {
        put("requestheader-client-ca-file", pem);
        put("requestheader-allowed-names", r#"["front-proxy-client"]"#);
        put("requestheader-username-headers", r#"["X-Remote-User"]"#);
        put("requestheader-uid-headers", r#"["X-Remote-Uid"]"#);
        put("requestheader-group-headers", r#"["X-Remote-Group"]"#);
        put("requestheader-extra-headers-prefix", r#"["X-Remote-Extra-"]"#);
    }
    entries
}

/// Returns the ConfigMap with `entries` merged in, or `None` if it is up to date.
fn completed(existing: &ConfigMap, entries: &BTreeMap<String, String>) -> Option<ConfigMap> {
    let mut completed = existing.clone();
    completed.data.get_or_insert_default().extend(entries.clone());
    (!entries.is_empty() && completed != *existing).then_some(completed)
}

impl Reconciler for ClusterAuthenticationTrust {
    const NAME: &'static str = "cluster-authentication-trust-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton()
            .key(storage_key::EXTENSION_AUTHENTICATION)
            .key(storage_key::KUBE_SYSTEM);
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let written = match self.client.stored::<ConfigMap>(&Key::new(NAMESPACE, NAME))? {
            // A new cluster has no kube-system namespace yet.
            None if self.client.client().revision_of(storage_key::KUBE_SYSTEM).is_none() => {
                return Ok(Requeue::OnChange);
            }
            None => {
                let mut map = ConfigMap::default();
                map.metadata.namespace = Some(NAMESPACE.to_owned());
                map.metadata.name = Some(NAME.to_owned());
                map.data = Some(self.entries.clone());
                self.client.create(&map).await
            }
            Some(existing) => match completed(&existing, &self.entries) {
                None => return Ok(Requeue::OnChange),
                Some(map) => self.client.replace(&map).await,
            },
        };
        match written {
            Err(error) if !error.is_conflict() => Err(error),
            _ => Ok(Requeue::OnChange),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_entries_are_preserved() {
        let wanted = entries("A", Some("B"));
        assert_eq!(wanted.len(), 7);
        assert_eq!(entries("A", None).len(), 1);
        let data = [("other", "x"), ("client-ca-file", "old")].map(|(key, text)| (key.to_owned(), text.to_owned()));
        let existing = ConfigMap {
            data: Some(data.into()),
            ..ConfigMap::default()
        };
        let map = completed(&existing, &wanted).expect("a change");
        let data = map.data.as_ref().expect("data");
        assert_eq!((&*data["other"], &*data["client-ca-file"]), ("x", "A"));
        assert_eq!(completed(&map, &wanted), None);
    }
}
