//! Mutating and validating admission of one write: built-in plugins, policies, webhooks and ResourceQuota.

use engenho_admission::{AdmissionError, FeatureGates, Lookup, Operation, Plugin, Plugins, Request, quota};
use engenho_authz::RBAC_GROUP;
use engenho_catalog::resource::api_version;
use engenho_catalog::{SchemaType, Subresource};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::lookup::StoreLookup;
use super::reinvocation::Reinvocation;
use super::{csr_signature, owner_references, pod_security, policies, webhooks};
use crate::base::{object, random};
use crate::context::Context;
use crate::context::extension::{Admitter, Write};
use crate::protocol::status::{Cause, GroupResource, Status};
use crate::storage::TxnExtras;
use crate::strategy::fields;
use crate::{grants, tenants};

/// Field manager of the objects that plugins write.
const MANAGER: &str = "kube-apiserver";

/// Admission attributes of one write.
#[derive(Clone, Copy)]
pub(crate) struct Admission<'a> {
    context: &'a Context,
    operation: Operation,
    subresource: &'a str,
    name: &'a str,
    dry_run: bool,
    /// True if the server generated the name from `generateName`.
    generated: bool,
}

/// Runs webhooks and policies on a CONNECT request (exec, attach, port-forward, proxy). `path` is the proxied path, or
/// empty.
pub(crate) async fn connect(context: &Context, subresource: &Subresource, path: &str) -> Result<(), Status> {
    let query = &context.info.query;
    let mut object = json!({"kind": subresource.kind.kind, "apiVersion": subresource_version(context, subresource)});
    for (name, of) in &subresource.parameters {
        let given = if name == "path" && !path.is_empty() {
            Some(path)
        } else {
            query.find(name)
        };
        let Some(value) = given else { continue };
        object[&**name] = match of {
            SchemaType::Boolean => query.bool(name).unwrap_or_default().into(),
            SchemaType::Integer => value.parse::<i64>().unwrap_or_default().into(),
            SchemaType::Array => query.all(name).collect(),
            _ => value.into(),
        };
    }
    let attributes = policies::Attributes {
        context,
        operation: policies::Operation::Connect,
        subresource: &context.info.subresource,
        name: &context.info.path_name,
        object: &Value::Null,
        old: &Value::Null,
        dry_run: false,
        options: &Value::Null,
    };
    let mut rounds = Rounds::default();
    if Box::pin(rounds.run(0, &attributes, &mut object)).await? {
        Box::pin(rounds.run(1, &attributes, &mut object)).await?;
    }
    let attributes = policies::Attributes {
        object: &object,
        ..attributes
    };
    policies::check(&attributes).await?;
    Box::pin(webhooks::validate(&attributes)).await
}

fn track_latency(context: &Context, layer: &'static str, begun: Instant) {
    if let Some(audited) = &context.audited {
        audited.track_latency(layer, begun.elapsed());
    }
}

/// The rounds of mutating policies and webhooks of one request.
#[derive(Default)]
struct Rounds {
    policies: Reinvocation,
    webhooks: Reinvocation,
}

impl Rounds {
    /// Runs the policies and then the webhooks. Returns whether one has changed the object.
    async fn run(
        &mut self,
        round: usize,
        attributes: &policies::Attributes<'_>,
        object: &mut Value,
    ) -> Result<bool, Status> {
        self.policies.begin(round, object);
        policies::mutate(attributes, object, &mut self.policies).await?;
        self.policies.end(object);
        self.webhooks.begin(round, object);
        let begun = Instant::now();
        let mutated = Box::pin(webhooks::mutate(attributes, object, &mut self.webhooks)).await;
        track_latency(attributes.context, "mutating-webhook", begun);
        mutated?;
        self.webhooks.end(object);
        Ok(self.policies.is_changed() || self.webhooks.is_changed())
    }
}

/// Server-assigned metadata of a new object, which is hidden from mutating policies and webhooks.
struct SystemFields {
    fields: Vec<(&'static str, Value)>,
    /// The `generateName`, and the name that was generated from it.
    generated: Option<(String, Value)>,
}

impl SystemFields {
    fn take(object: &mut Value, generated: bool) -> Self {
        let fields = ["uid", "creationTimestamp"].into_iter();
        let fields = fields
            .filter_map(|field| Some((field, object::remove_meta(object, field)?)))
            .collect();
        let name = generated.then(|| object::remove_meta(object, "name")).flatten();
        let generated = name.map(|name| (object::generate_name(object).to_owned(), name));
        Self { fields, generated }
    }

    /// Restores the fields. Admission may have chosen a name or another prefix. Returns whether the name is generated.
    fn put(self, context: &Context, object: &mut Value) -> bool {
        for (field, value) in self.fields {
            object::set_meta(object, field, value);
        }
        let prefix = object::generate_name(object);
        if prefix.is_empty() || !object::name(object).is_empty() {
            return false;
        }
        let name = match self.generated {
            Some((before, name)) if before == prefix => name,
            _ => random::name(&*context.server.deps.entropy, prefix).into(),
        };
        object::set_meta(object, "name", name);
        true
    }
}

fn subresource_version(context: &Context, subresource: &Subresource) -> String {
    match (&*subresource.kind.group, &*subresource.kind.version) {
        ("", "") => context.resource.api_version(),
        (group, version) => api_version(group, version),
    }
}

impl<'a> Admission<'a> {
    /// Admission of a CREATE. `name` may be empty.
    pub(crate) fn create(context: &'a Context, name: &'a str, dry_run: bool) -> Self {
        Self::of(context, Operation::Create, "", name, dry_run)
    }

    /// Admission of an UPDATE of an object or one of its subresources.
    pub(crate) fn update(context: &'a Context, subresource: &'a str, name: &'a str, dry_run: bool) -> Self {
        Self::of(context, Operation::Update, subresource, name, dry_run)
    }

    /// Admission of a CREATE on a subresource.
    pub(crate) fn post(context: &'a Context, subresource: &'a str, name: &'a str, dry_run: bool) -> Self {
        Self::of(context, Operation::Create, subresource, name, dry_run)
    }

    /// Admission of a DELETE.
    pub(crate) fn delete(context: &'a Context, name: &'a str, dry_run: bool) -> Self {
        Self::of(context, Operation::Delete, "", name, dry_run)
    }

    fn of(context: &'a Context, operation: Operation, subresource: &'a str, name: &'a str, dry_run: bool) -> Self {
        Self {
            context,
            operation,
            subresource,
            name,
            dry_run,
            generated: false,
        }
    }

    /// Sets whether the server generated the name.
    pub(crate) fn generated(self, generated: bool) -> Self {
        Self { generated, ..self }
    }

    fn request(&self) -> Request<'a> {
        let context = self.context;
        let namespace = if context.resource.namespaced {
            context.info.namespace.as_str()
        } else {
            ""
        };
        Request {
            operation: self.operation,
            group: &context.resource.group,
            version: &context.resource.version,
            resource: &context.resource.plural,
            subresource: self.subresource,
            namespace,
            name: self.name,
            user: &context.identity.user,
            groups: &context.identity.groups,
            dry_run: self.dry_run,
            gates: FeatureGates::from(context.features()),
        }
    }

    fn enabled(&self) -> Plugins {
        self.context.server.deps.options.admission
    }

    fn refused(&self, refusal: AdmissionError<Status>, object: &Value) -> Status {
        match refusal {
            AdmissionError::Forbidden { message } => {
                Status::forbidden(self.context.gr(), &self.request().shown_name(object), &message)
            }
            AdmissionError::NotFound { group, resource, name } => Status::not_found(
                GroupResource {
                    group: &group,
                    resource: &resource,
                },
                &name,
            ),
            AdmissionError::Lookup(status) => status,
        }
    }

    /// Returns the operation as policies and webhooks see it.
    fn operation(&self) -> policies::Operation {
        match self.operation {
            Operation::Create => policies::Operation::Create,
            Operation::Update => policies::Operation::Update,
            Operation::Delete => policies::Operation::Delete,
        }
    }

    fn attributes<'b>(
        &'b self,
        object: &'b Value,
        old: Option<&'b Value>,
        options: &'b Value,
    ) -> policies::Attributes<'b> {
        policies::Attributes {
            context: self.context,
            operation: self.operation(),
            subresource: self.subresource,
            name: self.name,
            object,
            old: old.unwrap_or(&Value::Null),
            dry_run: self.dry_run,
            options,
        }
    }

    fn options(&self) -> Value {
        policies::options(self.context, self.operation())
    }

    /// Runs mutating admission: built-in plugins, then policies, then webhooks.
    pub(crate) async fn mutate(&self, object: &mut Value, old: Option<&Value>) -> Result<(), Status> {
        let begun = Instant::now();
        let mutated = self.mutate_all(object, old).await;
        let metrics = &self.context.server.metrics;
        metrics.admission_step("admit", self.operation_name(), mutated.is_err(), begun.elapsed());
        mutated
    }

    async fn mutate_all(&self, object: &mut Value, old: Option<&Value>) -> Result<(), Status> {
        self.plugins(object, old)?;
        if policies::may_mutate(self.context)? || webhooks::may_call_webhooks(self.context)? {
            let options = self.options();
            Box::pin(self.mutate_dynamic(object, old, &options, true)).await?;
        }
        for admitter in self.admitters() {
            admitter.mutate(&self.write(old), object).await?;
        }
        if let Some(old) =
            old.filter(|_| self.context.resource.group.is_empty() && *self.context.resource.plural == *"namespaces")
        {
            grants::keep_state(object, old);
        }
        if self.context.resource.group == RBAC_GROUP && self.context.resource.plural == "rolebindings" {
            Box::pin(tenants::mutate(self.context, object)).await?;
        }
        Ok(())
    }

    /// Returns the extensions' plugins that handle this write.
    fn admitters(&self) -> Vec<&dyn Admitter> {
        let (resource, all) = (
            &self.context.resource,
            &self.context.server.deps.options.extensions.admitters,
        );
        let all = all.iter().map(AsRef::as_ref);
        all.filter(|admitter| admitter.handles(&resource.group, &resource.plural, self.subresource))
            .collect()
    }

    fn write<'b>(&'b self, old: Option<&'b Value>) -> Write<'b> {
        Write {
            context: self.context,
            old,
            dry_run: self.dry_run,
        }
    }

    fn plugins(&self, object: &mut Value, old: Option<&Value>) -> Result<(), Status> {
        let entropy = &*self.context.server.deps.entropy;
        let mut suffix = || random::name(entropy, "");
        self.enabled()
            .mutate(&self.request(), object, old, &StoreLookup(self.context), &mut suffix)
            .map_err(|refusal| self.refused(refusal, object))
    }

    /// Runs the mutating policies and webhooks. If one changes the object, reinvokes the plugins (if `plugins`) and
    /// then both again.
    async fn mutate_dynamic(
        &self,
        object: &mut Value,
        old: Option<&Value>,
        options: &Value,
        plugins: bool,
    ) -> Result<(), Status> {
        let is_new = self.operation == Operation::Create && self.subresource.is_empty();
        let name = if self.generated { "" } else { self.name };
        let shown = Self { name, ..*self };
        let nothing = Value::Null;
        let attributes = shown.attributes(&nothing, old, options);
        let mut given = is_new.then(|| SystemFields::take(object, self.generated));
        let managed_fields = object.pointer("/metadata/managedFields").cloned();
        let mut rounds = Rounds::default();
        if rounds.run(0, &attributes, object).await? {
            if plugins {
                let generated = given.map(|given| given.put(self.context, object));
                self.plugins(object, old)?;
                given = generated.map(|generated| SystemFields::take(object, generated));
            }
            rounds.run(1, &attributes, object).await?;
        }
        if let Some(given) = given {
            given.put(self.context, object);
        }
        if object.is_object() {
            self.check_managed_fields(object, managed_fields);
            if let Some(warning) = engenho_warnings::dedup_owner_references(object, true) {
                self.context.warn(warning);
            }
        }
        Ok(())
    }

    /// Restores `managedFields` if a webhook made them invalid, and warns the client.
    fn check_managed_fields(&self, object: &mut Value, before: Option<Value>) {
        let now = object.pointer("/metadata/managedFields").and_then(Value::as_array);
        let Some(error) = now.and_then(|list| engenho_patch::managed::validate_managed_fields(list).err()) else {
            return;
        };
        self.context.warn(format!(
            ".metadata.managedFields was in an invalid state after admission; this could be caused by an outdated mutating admission controller; please fix your requests: {error}"
        ));
        match before {
            Some(before) => object::set_meta(object, "managedFields", before),
            None => drop(object::remove_meta(object, "managedFields")),
        }
    }

    /// Runs validating admission on the final object. Returns the ResourceQuota updates to commit with it.
    pub(crate) async fn validate(&self, object: &Value, old: Option<&Value>) -> Result<TxnExtras, Status> {
        let begun = Instant::now();
        let validated = self.validate_all(object, old).await;
        let metrics = &self.context.server.metrics;
        metrics.admission_step("validate", self.operation_name(), validated.is_err(), begun.elapsed());
        validated
    }

    async fn validate_all(&self, object: &Value, old: Option<&Value>) -> Result<TxnExtras, Status> {
        self.check(object, old).await?;
        if self.enabled().has(Plugin::OwnerReferencesPermissionEnforcement) {
            let refusal = owner_references::refusal(self.context, self.subresource, self.name, object, old);
            if let Some(message) = Box::pin(refusal).await {
                return Err(self.refused(AdmissionError::Forbidden { message }, object));
            }
        }
        let mut extras = TxnExtras::default();
        if tenants::concerns(self.context) {
            Box::pin(tenants::validate(self.context, self.subresource, object, old)).await?;
            if old.is_some() {
                extras = tenants::remember_tenants(self.context)?;
            }
        }
        let options = self.options();
        self.validate_dynamic(object, old, &options).await?;
        for admitter in self.admitters() {
            extras.and(admitter.validate(&self.write(old), object).await?);
        }
        if !self.enabled().has(Plugin::ResourceQuota) {
            return Ok(extras);
        }
        self.timed("ResourceQuota", || {
            let (request, lookup) = (self.request(), StoreLookup(self.context));
            let updates = quota::plan(&request, object, old, &lookup);
            for update in updates.map_err(|refusal| self.refused(refusal, object))? {
                extras.and(self.count(&update)?);
            }
            Ok(extras)
        })
    }

    fn operation_name(&self) -> &'static str {
        match self.operation {
            Operation::Create => "CREATE",
            Operation::Update => "UPDATE",
            Operation::Delete => "DELETE",
        }
    }

    /// Runs a plugin and records its latency.
    fn timed<T>(&self, plugin: &str, run: impl FnOnce() -> Result<T, Status>) -> Result<T, Status> {
        let begun = Instant::now();
        let done = run();
        self.record_plugin(plugin, done.is_err(), begun);
        done
    }

    fn record_plugin(&self, plugin: &str, refused: bool, begun: Instant) {
        let metrics = &self.context.server.metrics;
        metrics.admission_plugin(plugin, "validate", self.operation_name(), refused, begun.elapsed());
    }

    /// NodeRestriction check of a TokenRequest: authorizes the audiences that a kubelet requests. `object` is the
    /// request as the client sent it.
    pub(crate) async fn token(&self, object: &Value) -> Result<(), Status> {
        if !self.enabled().has(Plugin::NodeRestriction) {
            return Ok(());
        }
        let wanted = engenho_admission::token_authorization(&self.request(), object, &StoreLookup(self.context));
        let wanted = wanted.map_err(|refusal| self.refused(refusal, object))?;
        self.authorize(wanted, object).await
    }

    async fn authorize(&self, wanted: Option<engenho_admission::Authorization>, object: &Value) -> Result<(), Status> {
        match wanted {
            Some(wanted) if !self.context.may_any(&wanted.any_of).await => Err(self.refused(
                AdmissionError::Forbidden {
                    message: wanted.refusal,
                },
                object,
            )),
            _ => Ok(()),
        }
    }

    async fn check(&self, object: &Value, old: Option<&Value>) -> Result<(), Status> {
        let (request, lookup) = (self.request(), StoreLookup(self.context));
        let refused = |refusal| self.refused(refusal, object);
        self.authorize(self.enabled().authorization(&request, object, old), object)
            .await?;
        if self.enabled().has(Plugin::NodeRestriction) {
            let wanted = engenho_admission::pod_certificate_authorization(&request, object, &lookup);
            self.authorize(wanted.map_err(refused)?, object).await?;
        }
        if old.is_none() && (request.group, request.resource) == ("certificates.k8s.io", "certificatesigningrequests") {
            csr_signature::check(self.context, object)?;
        }
        self.enabled()
            .validate_first(&request, object, old, &lookup)
            .map_err(refused)?;
        if self.enabled().has(Plugin::PodSecurity) {
            self.timed("PodSecurity", || {
                pod_security::check(self.context, self.operation, self.subresource, object, old)
            })?;
        }
        self.enabled()
            .validate_last(&request, object, old, &lookup)
            .map_err(refused)?;
        if !self.enabled().has(Plugin::PodResizeValidator) {
            return Ok(());
        }
        let Some(denial) = engenho_admission::validate_resize(&request, object, old, &lookup).map_err(refused)? else {
            return Ok(());
        };
        let cause = Cause {
            reason: denial.cause.to_owned(),
            ..Cause::default()
        };
        Err(Status::forbidden(self.context.gr(), self.name, &denial.message).with_causes(vec![cause]))
    }

    /// Runs only webhooks and policies. Built-in plugins do not apply to virtual objects such as a Scale.
    pub(crate) async fn review(&self, object: &mut Value, old: Option<&Value>) -> Result<(), Status> {
        let options = self.options();
        if policies::may_mutate(self.context)? || webhooks::may_call_webhooks(self.context)? {
            Box::pin(self.mutate_dynamic(object, old, &options, false)).await?;
        }
        self.validate_dynamic(object, old, &options).await
    }

    /// Like [`Self::review`] for a new object, which the extensions then validate too.
    pub(crate) async fn review_with_extensions(&self, object: &mut Value) -> Result<(), Status> {
        self.review(object, None).await?;
        for admitter in self.admitters() {
            admitter.validate(&self.write(None), object).await?;
        }
        Ok(())
    }

    /// Admits a deletion, and returns the writes to commit with it. Policies, webhooks and extensions run only if
    /// `with_dynamic`.
    pub(crate) async fn deletion(&self, old: &Value, options: &Value, with_dynamic: bool) -> Result<TxnExtras, Status> {
        let mut nothing = Value::Null;
        let mut extras = tenants::remember_tenants(self.context)?;
        self.plugins(&mut nothing, Some(old))?;
        if !with_dynamic {
            return Ok(extras);
        }
        // Rules recognise a `deletecollection` by its empty name, as upstream. Those that protect an object by its name
        // must hold too, so both forms are admitted.
        let unnamed = (self.context.info.verb == "deletecollection").then_some(Self { name: "", ..*self });
        for admission in unnamed.into_iter().chain([*self]) {
            if webhooks::may_call_webhooks(self.context)? {
                Box::pin(admission.mutate_dynamic(&mut nothing, Some(old), options, true)).await?;
            }
            admission.validate_dynamic(&Value::Null, Some(old), options).await?;
        }
        for admitter in self.admitters() {
            extras.and(admitter.validate_deletion(&self.write(Some(old)), old).await?);
        }
        Ok(extras)
    }

    /// Runs ValidatingAdmissionPolicies, then validating webhooks.
    async fn validate_dynamic(&self, object: &Value, old: Option<&Value>, options: &Value) -> Result<(), Status> {
        let attributes = self.attributes(object, old, options);
        let begun = Instant::now();
        let result = policies::check(&attributes).await;
        self.record_plugin("ValidatingAdmissionPolicy", result.is_err(), begun);
        result?;
        let begun = Instant::now();
        let validated = Box::pin(webhooks::validate(&attributes)).await;
        self.record_plugin("ValidatingAdmissionWebhook", validated.is_err(), begun);
        track_latency(self.context, "validating-webhook", begun);
        validated
    }

    /// Builds the status update of a ResourceQuota. It is committed with the charged object, so a failed write never
    /// consumes quota.
    fn count(&self, update: &quota::QuotaUpdate) -> Result<TxnExtras, Status> {
        let context = self.context;
        let mut extras = TxnExtras::default();
        let (Some(resource), namespace) = (
            context.catalog.resource("", "v1", "resourcequotas"),
            context.info.namespace.as_str(),
        ) else {
            return Ok(extras);
        };
        let Some(live) = StoreLookup(context).get("", "resourcequotas", namespace, &update.name)? else {
            return Ok(extras);
        };
        let mut new = live.clone();
        new["status"] = update.new_status.clone();
        let new = fields::update(
            (&**resource, context.features()),
            "status",
            Some(&live),
            new,
            MANAGER,
            &context.now(),
        );
        let revision = update.resource_version.parse().unwrap_or_default();
        let key = resource.storage_key(namespace, &update.name);
        let encoded = object::encode(&new, &resource.kind, &resource.api_version());
        extras.replace(context.storage().put(resource, &key, &encoded)?, key, revision);
        Ok(extras)
    }
}
