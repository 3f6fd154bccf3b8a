//! The rules that a restore shares with imports and exports, and its rule for Jobs.

use engenho_apimachinery::json::{at, is_empty, text};
use engenho_catalog::Catalog;
use serde_json::Value;

use crate::decision::{Edit, Reason};
use crate::export::{self, FINISHED};
use crate::facts::Resource;
use crate::generated::{self, Bootstrap, DERIVED};
use crate::object::*;
use crate::report::Report;
use crate::resources;
use crate::survey::Survey;

/// The annotation of a Job or CronJob that a restore has suspended.
pub const SUSPENDED_BY_RESTORE: &str = "engenho.io/suspended-by-restore";

/// Tells how to start a Job or CronJob that [`hold_job`] has suspended.
pub const RESUME_HINT: &str =
    r#"run `kubectl patch KIND/NAME -n NAMESPACE -p '{"spec":{"suspend":false}}'` to resume one"#;

/// Suspends a CronJob, or a Job whose status does not show its end, so that it does not run again unasked. Returns
/// whether the object changed.
pub fn hold_job(object: &mut Value) -> bool {
    let may_run = match (text(&object["apiVersion"]), text(&object["kind"])) {
        ("batch/v1", "CronJob") => true,
        ("batch/v1", "Job") => !is_finished(object),
        _ => false,
    };
    let is_changed = may_run && put(object, "spec", "suspend", true.into());
    if is_changed {
        put(object, "metadata.annotations", SUSPENDED_BY_RESTORE, "true".into());
    }
    is_changed
}

/// The rules for writing a cluster's earlier objects back through its API.
pub struct RestoreRules {
    catalog: &'static Catalog,
    bootstrap: Bootstrap,
    survey: Survey,
}

impl RestoreRules {
    /// Returns the rules for a Kubernetes version, such as `1.36`.
    pub fn new(version: &str) -> Self {
        let catalog = resources::catalog(version);
        Self {
            catalog,
            bootstrap: Bootstrap::new(catalog),
            survey: Survey::default(),
        }
    }

    /// Returns whether a resource describes the running cluster, its machines or an operation, and is never restored.
    pub fn is_transient(resource: &Resource) -> bool {
        match resource.name().as_str() {
            "snapshotschedules.storage.engenho.io" => false,
            "restores.backup.engenho.io" => true,
            name => is_in(resources::TRANSIENT, name),
        }
    }

    /// Notes a Service, because the cluster writes the Endpoints of those with a selector.
    pub fn observe_service(&mut self, service: &Value) {
        if !is_empty(at(service, "spec.selector")) {
            self.survey.managed_services.insert(&key(service));
        }
    }

    /// Returns the position of a resource in the order of creation.
    pub fn stage(&self, resource: &Resource) -> usize {
        resources::stage(self.catalog, resource)
    }

    /// Returns the reason why an object is the cluster's or a controller's to create and delete.
    pub fn generated(&self, resource: &Resource, object: &Value) -> Option<Reason> {
        if export::is_of_controller(resource, object) || !label(object, export::HELM_RUN).is_empty() {
            return Some(DERIVED);
        }
        let (mut object, mut report) = (object.clone(), Report::default());
        remove(&mut object, "metadata", "deletionTimestamp");
        generated::skip(
            &self.survey,
            &self.bootstrap,
            &mut Edit::new(resource, &mut object, &mut report),
        )
    }

    /// Returns the reason not to create a pod again.
    pub fn finished_pod(resource: &Resource, object: &Value) -> Option<Reason> {
        (resource.group_kind() == ("", "Pod") && is_finished(object)).then_some(FINISHED)
    }

    /// Removes what the cluster has added to a Pod, Job, ClusterRole or token Secret, and rejects in a new one.
    pub fn remove_assigned(resource: &Resource, object: &mut Value) {
        export::remove_assigned(&mut Edit::new(resource, object, &mut Report::default()));
    }
}
