//! The controller that installs the CRDs of Gateway API, the GatewayClass and the IngressClass.
//!
//! It runs once in each term, and after the deletion of a CRD. It creates what is missing, and upgrades only CRDs that
//! nobody has replaced. The API server lets a user's CRDs take their place: see its `strategy/placeholders.rs`.

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::storage_key;
use engenho_client::typed::ObjectMeta;
use engenho_controller_runtime::{Client, ControlError, ControllerContext, Key, Reconciler, Requeue, Watches};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::api::GROUP;
use crate::names::{CLASS, CONTROLLER, DEFAULT_CLASS};

const SCHEMAS: &str = include_str!("crds.yaml");
const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const BUNDLE_VERSION: &str = "v1.6.1";
const VERSION_ANNOTATION: &str = "gateway.networking.k8s.io/bundle-version";
/// Holds the revision of `crds.yaml` and the bundle version. Raise the revision with each change of that file.
const OWN_ANNOTATION: &str = "engenho.io/bundled";
const REVISION: u32 = 1;
/// The field manager of `kubectl apply --server-side`, which then has no conflicts on earlier releases either.
const FIELD_MANAGER: &str = "kubectl";
/// Delay before a deleted CRD is created again, so that `helm uninstall --wait` sees it gone.
const RESTORE_DELAY: Duration = Duration::from_secs(30);

pub(crate) struct Installer {
    client: Client,
    has_legacy_defaults: bool,
    phase: Mutex<Phase>,
}

#[derive(Clone, Copy)]
enum Phase {
    Installing,
    Installed,
    /// A CRD has been missing since this time.
    Deleted(Instant),
}

fn crd_names() -> impl Iterator<Item = String> {
    crate::api::gateway_kinds().map(|kind| format!("{}.{GROUP}", kind.plural()))
}

/// Returns the CRDs.
fn definitions() -> Vec<Value> {
    let file = engenho_yaml::decode(SCHEMAS.as_bytes())
        .expect("a test parses the file")
        .value;
    file["kinds"].as_array().into_iter().flatten().map(definition).collect()
}

fn definition(kind: &Value) -> Value {
    let text = |field: &str| kind[field].as_str().unwrap_or_default();
    let mut schema = json!({
        "type": "object",
        "description": kind["description"],
        "required": ["spec"],
        "properties": {"apiVersion": {"type": "string"}, "kind": {"type": "string"}, "metadata": {"type": "object"}, "spec": kind["spec"]},
    });
    let mut subresources = json!({});
    if let Some(status) = kind.get("status") {
        (schema["properties"]["status"], subresources["status"]) = (status.clone(), json!({}));
    }
    let age = json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"});
    let columns: Vec<&Value> = kind["columns"].as_array().into_iter().flatten().chain([&age]).collect();
    // The first version is the stored one.
    let version = |(at, name): (usize, &Value)| {
        json!({
            "name": name,
            "served": true,
            "storage": at == 0,
            "schema": {"openAPIV3Schema": schema},
            "subresources": subresources,
            "additionalPrinterColumns": columns,
        })
    };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {
            "name": format!("{}.{GROUP}", text("plural")),
            "labels": kind.get("labels").unwrap_or(&json!({})),
            "annotations": {
                "api-approved.kubernetes.io": "https://github.com/kubernetes-sigs/gateway-api/pull/4530",
                VERSION_ANNOTATION: BUNDLE_VERSION,
                "gateway.networking.k8s.io/channel": "standard",
                OWN_ANNOTATION: format!("{REVISION} {BUNDLE_VERSION}"),
            },
        },
        "spec": {
            "group": GROUP,
            "scope": kind.get("scope").unwrap_or(&json!("Namespaced")),
            "names": {
                "kind": kind["kind"],
                "plural": kind["plural"],
                "singular": text("kind").to_ascii_lowercase(),
                "shortNames": kind.get("shortNames").unwrap_or(&json!([])),
                "categories": ["gateway-api"],
            },
            "versions": Value::from_iter(kind["versions"].as_array().into_iter().flatten().enumerate().map(version)),
        },
    })
}

/// Returns whether an installed CRD is an earlier revision of ours. A client-side apply keeps our annotation, but adds
/// its own, and Helm adds a label.
fn is_outdated(metadata: &ObjectMeta) -> bool {
    let annotation = |name: &str| metadata.annotations.as_ref()?.get(name).map(String::as_str);
    let mut labels = metadata.labels.iter().flatten();
    let own = annotation(OWN_ANNOTATION).and_then(|own| own.split_once(' '));
    own.is_some_and(|(revision, bundle)| {
        revision.parse().is_ok_and(|revision: u32| revision < REVISION)
            && annotation(VERSION_ANNOTATION) == Some(bundle)
    }) && annotation("gateway.networking.k8s.io/channel") == Some("standard")
        && annotation("kubectl.kubernetes.io/last-applied-configuration").is_none()
        && labels.all(|(name, _)| name != "app.kubernetes.io/managed-by")
}

impl Installer {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        let client = context.privileged_client(Self::NAME).client().clone();
        Self {
            client,
            has_legacy_defaults: context.deps.members.has_legacy_defaults(),
            phase: Mutex::new(Phase::Installing),
        }
    }

    /// Returns the metadata of a stored object.
    fn metadata(&self, key: &str) -> Result<Option<ObjectMeta>, ControlError> {
        let stored = self.client.api().storage().get(key);
        let stored = stored.map_err(|source| ControlError::Storage {
            what: "read an object",
            source,
        })?;
        let parsed = stored
            .map(|stored| engenho_client::typed::metadata(&stored.bytes))
            .transpose();
        parsed.map_err(|source| ControlError::Unreadable {
            key: key.to_owned(),
            source,
        })
    }

    /// Returns the names of the CRDs that are missing or outdated.
    fn due(&self) -> Result<Vec<String>, ControlError> {
        let mut due = Vec::new();
        for name in crd_names() {
            let installed = self.metadata(&storage_key::cluster_scoped(storage_key::CRDS, &name))?;
            due.extend(installed.as_ref().is_none_or(is_outdated).then_some(name));
        }
        Ok(due)
    }

    /// Returns when to look again, unless it is time to install.
    fn postpone(&self) -> Result<Option<Requeue>, ControlError> {
        let mut phase = self.phase.lock();
        let (next, requeue) = match *phase {
            Phase::Installing => return Ok(None),
            _ if self.due()?.is_empty() => (Phase::Installed, Some(Requeue::OnChange)),
            Phase::Installed => (Phase::Deleted(Instant::now()), Some(Requeue::After(RESTORE_DELAY))),
            Phase::Deleted(since) => match RESTORE_DELAY.checked_sub(since.elapsed()) {
                Some(left) if !left.is_zero() => (*phase, Some(Requeue::After(left))),
                _ => (Phase::Installing, None),
            },
        };
        *phase = next;
        Ok(requeue)
    }

    async fn install_crds(&self) -> Result<(), ControlError> {
        let due = self.due()?;
        for crd in if due.is_empty() { Vec::new() } else { definitions() } {
            if let Some(name) = due.iter().find(|name| crd["metadata"]["name"] == **name) {
                self.client
                    .apply(&format!("{CRDS}/{name}"), FIELD_MANAGER, &crd)
                    .await?;
            }
        }
        Ok(())
    }

    /// Returns whether our IngressClass can be the default without taking Ingresses or ports from another controller.
    async fn may_be_default(&self) -> Result<bool, ControlError> {
        if self.has_legacy_defaults {
            return Ok(false);
        }
        let classes = self.client.get("/apis/networking.k8s.io/v1/ingressclasses").await?;
        Ok(classes["items"].as_array().is_none_or(Vec::is_empty))
    }

    async fn create_class(&self, group: &str, kind: &str, plural: &str, spec: Value) -> Result<(), ControlError> {
        if self
            .metadata(&storage_key::object(group, plural, None, CLASS))?
            .is_some()
        {
            return Ok(());
        }
        let mut class =
            json!({"apiVersion": format!("{group}/v1"), "kind": kind, "metadata": {"name": CLASS}, "spec": spec});
        if kind == "IngressClass" && self.may_be_default().await? {
            class["metadata"]["annotations"] = json!({DEFAULT_CLASS: "true"});
        }
        self.client
            .create(&format!("/apis/{group}/v1/{plural}"), &class)
            .await
            .map(drop)
    }
}

impl Reconciler for Installer {
    const NAME: &'static str = "gateway-install";

    fn watch(self: Arc<Self>, on: &Watches) {
        let mut sources = on.singleton();
        for name in crd_names() {
            sources = sources.key(storage_key::cluster_scoped(storage_key::CRDS, &name));
        }
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        if let Some(requeue) = self.postpone()? {
            return Ok(requeue);
        }
        self.create_class(
            "networking.k8s.io",
            "IngressClass",
            "ingressclasses",
            json!({"controller": CONTROLLER}),
        )
        .await?;
        self.install_crds().await?;
        match self
            .create_class(
                GROUP,
                "GatewayClass",
                "gatewayclasses",
                json!({"controllerName": CONTROLLER}),
            )
            .await
        {
            // The CRD is not established yet.
            Err(error) if error.is_not_found() => Ok(Requeue::After(Duration::from_millis(200))),
            created => {
                created?;
                *self.phase.lock() = Phase::Installed;
                Ok(Requeue::OnChange)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use engenho_controller_testing::{World, until};

    use super::*;

    #[tokio::test]
    async fn ingress_class_is_the_default_only_in_a_new_cluster() {
        for (has_legacy_defaults, has_other, expected) in [
            (false, false, json!("true")),
            (true, false, Value::Null),
            (false, true, Value::Null),
        ] {
            let world = World::new(Vec::new());
            if has_other {
                let other = json!({"metadata": {"name": "other"}, "spec": {"controller": "example.org/other"}});
                world.create("/apis/networking.k8s.io/v1/ingressclasses", other).await;
            }
            let term = world.run(1, move |manager| {
                let installer = Installer {
                    has_legacy_defaults,
                    ..Installer::new(manager.context())
                };
                manager.add_reconciler(installer);
            });
            let path = "/apis/networking.k8s.io/v1/ingressclasses/engenho";
            let class = until("the class", || world.get(path)).await;
            assert_eq!(class["metadata"]["annotations"][DEFAULT_CLASS], expected);
            term.stop().await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn missing_crds_are_restored_after_a_delay() {
        let world = World::new(Vec::new());
        let mut installer = None;
        let term = world.run(1, |manager| installer = Some(Installer::new(manager.context())));
        let installer = installer.unwrap();
        *installer.phase.lock() = Phase::Installed;
        assert!(matches!(installer.postpone(), Ok(Some(Requeue::After(RESTORE_DELAY)))));
        tokio::time::advance(RESTORE_DELAY).await;
        assert!(matches!(installer.postpone(), Ok(None)));
        term.stop().await;
    }

    #[test]
    fn only_our_own_earlier_revisions_are_upgraded() {
        let definitions = definitions();
        let names = definitions
            .iter()
            .map(|crd| crd["spec"]["names"]["kind"].as_str().unwrap());
        assert!(names.eq(crate::api::gateway_kinds().map(|kind| kind.name())));
        let with = |changes: &[(&str, Value)]| {
            let mut metadata = definitions[0]["metadata"].clone();
            for (key, value) in changes {
                metadata["annotations"][*key] = value.clone();
            }
            is_outdated(&engenho_client::typed::metadata(json!({"metadata": metadata}).to_string().as_bytes()).unwrap())
        };
        let older = (OWN_ANNOTATION, json!(format!("0 {BUNDLE_VERSION}")));
        assert!(with(std::slice::from_ref(&older)));
        assert!(!with(&[]));
        assert!(!with(&[
            (OWN_ANNOTATION, Value::Null),
            (VERSION_ANNOTATION, json!("v1.2.0"))
        ]));
        assert!(!with(&[older.clone(), (VERSION_ANNOTATION, json!("v1.7.0"))]));
        assert!(!with(&[
            older,
            ("kubectl.kubernetes.io/last-applied-configuration", json!("{}"))
        ]));
    }
}
