//! Admission of HelmCharts and their inputs: a writer must already have the rights that Helm will run with.

mod releases;

use async_trait::async_trait;
use engenho_apiserver::extension::{Admitter, Write};
use engenho_apiserver::storage::TxnExtras;
use engenho_apiserver::{Attributes, Status, object, tenants};
use serde_json::Value;

use crate::api::{self, APPROVE, CHARTS, CONFIGS, Chart, GROUP, MANAGED_BY, RERUN, SERVICE_ACCOUNT, SYSTEM, UNMANAGED};
use crate::approval::{self, Approval};
use crate::inputs::{self, Reference};
use crate::job;

/// User of the leader's controllers. They write Secrets for tenants, so they approve nothing.
const CONTROLLERS: &str = "system:engenho:control";
/// User of the garbage collector, which follows owner references.
const GARBAGE_COLLECTOR: &str = "system:serviceaccount:kube-system:generic-garbage-collector";
/// The rights with which a user could do in a namespace what the controller does there.
const NAMESPACE_RIGHTS: [(&str, &str, &str); 6] = [
    ("create", "batch", "jobs"),
    ("get", "", "secrets"),
    ("create", "", "secrets"),
    ("update", "", "secrets"),
    ("get", "", "configmaps"),
    ("update", "", "configmaps"),
];

/// The admission plugin.
pub struct Admission;

#[async_trait]
impl Admitter for Admission {
    fn uses_managed_fields(&self) -> bool {
        false
    }

    fn handles(&self, group: &str, plural: &str, _: &str) -> bool {
        group == GROUP && matches!(plural, "helmcharts" | "helmchartconfigs")
            || group.is_empty() && matches!(plural, "secrets" | "configmaps")
    }

    async fn mutate(&self, write: &Write<'_>, new: &mut Value) -> Result<(), Status> {
        if write.resource().group == GROUP && !api::has_crds(&write.server()) {
            api::normalize(new);
        }
        if write.resource().group.is_empty() {
            releases::mark_record(write, new).await?;
        }
        Ok(())
    }

    async fn validate(&self, write: &Write<'_>, new: &Value) -> Result<TxnExtras, Status> {
        if api::has_crds(&write.server()) {
            return Ok(TxnExtras::default());
        }
        if write.resource().group.is_empty() {
            releases::check_record(write, new).await?;
            check_input(write, new).await?;
            return approve_data(write, new).await;
        }
        admit(write, new).await
    }

    async fn validate_deletion(&self, write: &Write<'_>, old: &Value) -> Result<TxnExtras, Status> {
        if api::has_crds(&write.server()) {
            return Ok(TxnExtras::default());
        }
        if write.resource().group.is_empty() {
            releases::check_record(write, &Value::Null).await?;
            return Ok(TxnExtras::default());
        }
        admit_deletion(write, old).await
    }
}

async fn may(write: &Write<'_>, namespace: &str, (verb, group, resource): (&str, &str, &str)) -> bool {
    let attributes = Attributes {
        resource_request: true,
        verb: verb.to_owned(),
        group: group.to_owned(),
        version: "*".to_owned(),
        resource: resource.to_owned(),
        namespace: namespace.to_owned(),
        ..Attributes::default()
    };
    write.user_may(attributes).await
}

async fn is_admin(write: &Write<'_>) -> bool {
    write.server().is_administrator(write.user()).await
}

fn is_namespace_terminating(write: &Write<'_>, of: &Value) -> Result<bool, Status> {
    let namespace = write
        .server()
        .get(&format!("{}{}", api::NAMESPACES, object::namespace(of)))?;
    Ok(namespace.as_ref().is_some_and(object::is_terminating))
}

fn is_chart(write: &Write<'_>) -> bool {
    write.resource().plural == "helmcharts"
}

/// Checks the rights of a user who is not a cluster administrator. `chart` is null for a HelmChartConfig without one.
async fn check_tenant(write: &Write<'_>, new: &Value, chart: &Value) -> Result<(), Status> {
    if !chart.is_null() && Chart(chart).service_account().is_none() {
        let message = format!(
            "Helm runs as cluster-admin for this chart, and you do not have those rights; ask a cluster administrator, or \
             create a HelmChart with the annotation {SERVICE_ACCOUNT} to run Helm as a ServiceAccount of its namespace"
        );
        return Err(write.forbidden(new, &message));
    }
    for right @ (verb, _, resource) in NAMESPACE_RIGHTS {
        if !may(write, object::namespace(new), right).await {
            return Err(write.forbidden(
                new,
                &format!("this requires the right to {verb} {resource} in its namespace"),
            ));
        }
    }
    Ok(())
}

fn check_chart(write: &Write<'_>, new: Chart<'_>) -> Result<(), Status> {
    if let Some((field, rule)) = new.invalid_field() {
        return Err(write.invalid(new.0, field, rule));
    }
    // The release has a copy of the static chart that it was installed from, and of no other.
    let is_same = |old: Chart<'_>| {
        old.is_static()
            && old.spec()["chart"] == new.spec()["chart"]
            && old.target_namespace() == new.target_namespace()
    };
    if new.is_static() && !write.old.map(Chart).is_some_and(is_same) {
        let rule = "the API server serves no static charts; use repo or chartContent";
        return Err(write.invalid(new.0, "spec.chart", rule));
    }
    let Some(old) = write.old.map(Chart) else { return Ok(()) };
    if old.driver() != new.driver() {
        return Err(write.invalid(new.0, "spec.driver", "field is immutable"));
    }
    if old.service_account().is_some() != new.service_account().is_some() {
        let rule = format!(
            "{SERVICE_ACCOUNT} cannot be added or removed; set {UNMANAGED} to keep the release, then delete and create the HelmChart"
        );
        return Err(write.invalid(new.0, "metadata.annotations", &rule));
    }
    if old.target_namespace() != new.target_namespace() {
        write.warn(format!(
            "a release in the namespace {} stays installed",
            old.target_namespace()
        ));
    }
    Ok(())
}

/// Admits a HelmChart or HelmChartConfig.
async fn admit(write: &Write<'_>, new: &Value) -> Result<TxnExtras, Status> {
    let (server, key, old) = (write.server(), api::key_of(new), write.old.unwrap_or(&Value::Null));
    let differs = |name| object::annotation(new, name) != object::annotation(old, name);
    let is_edited = old.is_null() || new["spec"] != old["spec"] || differs(SERVICE_ACCOUNT);
    let changes_deletion = Chart(new).claims_release() != Chart(old).claims_release()
        || object::owner_references(new) != object::owner_references(old) && write.user().user != GARBAGE_COLLECTOR;
    let is_steered = [APPROVE, RERUN, UNMANAGED, MANAGED_BY].into_iter().any(differs) || new["status"] != old["status"];
    if !is_edited && !changes_deletion && !is_steered {
        return Ok(TxnExtras::default());
    }
    let is_chart = is_chart(write);
    let other = server
        .get(&format!("{}{key}", if is_chart { CONFIGS } else { CHARTS }))?
        .unwrap_or_default();
    let (chart, config) = if is_chart { (new, &other) } else { (&other, new) };
    let by_admin = is_admin(write).await;
    if !by_admin {
        check_tenant(write, new, chart).await?;
    }
    if let Some(template) = job::template(Chart(chart)).filter(|_| is_edited || differs(APPROVE)) {
        tenants::check_template(write, new, &template).await?;
    }
    if is_edited && is_chart {
        check_chart(write, Chart(new))?;
    } else if is_edited && key.name.len() > api::NAME_BYTES_MAX {
        return Err(write.invalid(new, "metadata.name", "must be the name of a HelmChart"));
    }
    if is_chart && !by_admin && !object::is_terminating(new) {
        releases::check_rival(write, Chart(new))?;
    }
    if is_chart && write.user().user != CONTROLLERS {
        releases::check_takeover(write, Chart(new))?;
    }
    // A manifest that was saved with the annotation must not approve others' objects when it is created again.
    let approves_all = is_chart && !old.is_null() && differs(APPROVE) && object::annotation(new, APPROVE).is_some();
    if !is_edited && !approves_all || write.user().user == CONTROLLERS {
        return Ok(TxnExtras::default());
    }
    let secret = server.get(&approval::storage_key(&key))?.unwrap_or_default();
    let mut approval = Approval::decode(&secret);
    approval.adopts = !is_edited && (secret.is_null() || approval.adopts);
    if is_chart {
        approval.chart = Some(approval::chart_digest(Chart(chart)));
    }
    let has_config = !api::unless_deleted(config).is_null();
    if has_config && (!is_chart || approves_all) {
        // An administrator's patch or apply keeps the fields that a tenant wrote.
        let was_tenants = !is_chart && approval.config == Some(approval::config_digest(old, false));
        approval.config = Some(approval::config_digest(config, by_admin && !was_tenants));
    } else if !has_config && (approves_all || old.is_null()) {
        approval.config = None;
    }
    if by_admin && &*key.namespace != SYSTEM {
        let mut before = std::mem::take(&mut approval.references);
        let own = inputs::references(&new["spec"]).map(|reference| (reference, true));
        for (reference, is_own) in own.chain(inputs::references(&other["spec"]).map(|reference| (reference, false))) {
            let digest = match before.remove(&reference.id()) {
                Some(digest) if !approves_all => digest,
                _ if is_own || approves_all => {
                    let source = server.get(&reference.storage_key(&key.namespace))?.unwrap_or_default();
                    approval::digest(reference.select(&source).clone())
                }
                _ => continue,
            };
            approval.references.entry(reference.id()).or_insert(digest);
        }
    }
    approval.write(&server, &key, secret)
}

/// Admits the deletion of a HelmChart, which uninstalls the release, or of a HelmChartConfig, which upgrades it.
async fn admit_deletion(write: &Write<'_>, old: &Value) -> Result<TxnExtras, Status> {
    // A chart's owners were set with the rights to delete it. Helm does not run for a namespace that is deleted.
    if write.user().user == GARBAGE_COLLECTOR || is_namespace_terminating(write, old)? {
        return Ok(TxnExtras::default());
    }
    let (server, key) = (write.server(), api::key_of(old));
    // The approval is read first, so that its write fails if a chart is created after the check.
    let secret = server.get(&approval::storage_key(&key))?.unwrap_or_default();
    if !is_admin(write).await {
        let stored = server.get(&format!("{CHARTS}{key}"))?.unwrap_or_default();
        check_tenant(write, old, if is_chart(write) { old } else { &stored }).await?;
    }
    if is_chart(write) || secret.is_null() {
        return Ok(TxnExtras::default());
    }
    let approval = Approval {
        config: None,
        adopts: false,
        ..Approval::decode(&secret)
    };
    approval.write(&server, &key, secret)
}

/// Refuses a tenant's change of a Secret or ConfigMap that a chart reads, if she could not have written that chart.
async fn check_input(write: &Write<'_>, new: &Value) -> Result<(), Status> {
    if write.old.is_some_and(|old| old["data"] == new["data"]) {
        return Ok(());
    }
    let server = write.server();
    let input = (&*write.resource().plural, object::name(new));
    let is_in = |object: &Value| inputs::references(&object["spec"]).any(|it| (it.plural, it.name) == input);
    let mut templates = Vec::new();
    for chart in server.list(&format!("{CHARTS}{}/", object::namespace(new)))? {
        let chart = chart?;
        if let Some(template) = job::template(Chart(&chart)) {
            let config = server.get(&format!("{CONFIGS}{}", api::key_of(&chart)))?;
            templates.extend((is_in(&chart) || config.as_ref().is_some_and(is_in)).then_some(template));
        }
    }
    for template in &templates {
        tenants::check_template(write, new, template).await?;
    }
    Ok(())
}

/// Approves the keys that an administrator changes in a Secret or ConfigMap.
async fn approve_data(write: &Write<'_>, new: &Value) -> Result<TxnExtras, Status> {
    let (server, old, mut extras) = (write.server(), write.old.unwrap_or(&Value::Null), TxnExtras::default());
    let stored = server
        .storage()
        .list(&format!("{}{}.", approval::PREFIX, object::namespace(new)))?
        .kvs;
    if stored.is_empty() || write.user().user == CONTROLLERS || !is_admin(write).await {
        return Ok(extras);
    }
    for chart in stored
        .iter()
        .filter_map(|kv| approval::chart_of(&String::from_utf8_lossy(&kv.key)))
    {
        let secret = server.get(&approval::storage_key(&chart))?.unwrap_or_default();
        let (mut approval, mut is_changed) = (Approval::decode(&secret), false);
        for (id, digest) in &mut approval.references {
            if let Some(reference) = Reference::parse(id)
                && (reference.plural, reference.name) == (&*write.resource().plural, object::name(new))
                && reference.select(new) != reference.select(old)
            {
                (*digest, is_changed) = (approval::digest(reference.select(new).clone()), true);
            }
        }
        if is_changed {
            approval.adopts = false;
            extras.and(approval.write(&server, &chart, secret)?);
        }
    }
    Ok(extras)
}
