//! Generated requests. A case follows one object through create, updates and delete.
//!
//! Every write is first sent as a dry run. Some of those that both servers accept with equal results are then repeated for
//! real, so the object grows into deep optional fields while the two stores stay equal. A case depends only on the seed,
//! the kind, its [`Variation`] and its number.

use hyper::Method;
use serde_json::{Value, json};

use super::Run;
use super::admission;
use super::generate::Generator;
use super::mutate::{self, Change, Step};
use super::patch;
use super::resources::Resource;
use super::schema::{Field, Schemas};
use super::servers::{Request, User};
use super::session::Session;
use super::users::Users;

/// Number of mutated creates per case.
const CREATES: usize = 8;
/// Number of updates before the delete, for the object and for each subresource.
const UPDATES: usize = 6;
/// Number of updates to a terminating object.
const LATE_UPDATES: usize = 3;
/// Maximum number of samples that count towards a kind's share of the requests.
const WEIGHT_MAX: usize = 12;
/// The node that samples refer to. A case with users replaces it by a node of its own.
const SAMPLE_NODE: &str = "node-a";

/// The aspect of its requests that a case varies, in addition to the object's fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Variation {
    /// Only the fields
    Fields,
    /// The API version of each request, for custom resources that have several
    Versions,
    /// The user: generated roles, service accounts, nodes and impersonation
    Users,
    /// The webhooks and policies that each request passes
    Admission,
}

impl Variation {
    /// The variations in the order in which they run, with their relative shares of the requests.
    pub(crate) const SHARES: [(Self, usize); 4] = [
        (Self::Fields, 7),
        (Self::Versions, 3),
        (Self::Users, 5),
        (Self::Admission, 5),
    ];
}

/// A resource under test.
pub(crate) struct Subject<'a> {
    /// Namespace for samples that do not specify one.
    pub namespace: String,
    run: &'a Run,
    resource: &'a Resource,
    /// The resource in each of its API versions.
    versions: Vec<&'a Resource>,
    schemas: &'a Schemas,
    schema: Field<'a>,
    samples: Vec<&'a Value>,
}

impl<'a> Subject<'a> {
    /// Picks the resource's samples from `samples`. Without any, objects are generated from the schema alone.
    pub(crate) fn new(
        run: &'a Run,
        resource: &'a Resource,
        versions: Vec<&'a Resource>,
        schemas: &'a Schemas,
        samples: &'a [Value],
    ) -> anyhow::Result<Self> {
        let hash = blake3::hash(resource.id().as_bytes()).to_hex();
        Ok(Self {
            namespace: format!("diff-{}", &hash[..6]),
            run,
            resource,
            versions,
            schemas,
            schema: schemas.of(resource)?,
            samples: samples.iter().filter(|sample| resource.holds(sample)).collect(),
        })
    }

    /// Returns this resource's relative share of the requests.
    pub(crate) fn weight(&self) -> usize {
        self.samples.len().clamp(1, WEIGHT_MAX)
    }

    /// Returns whether the variation applies to this resource.
    pub(crate) fn has(&self, variation: Variation) -> bool {
        // kube-apiserver is no reference for autoscalers: across versions, the same apply has a conflict only at times.
        variation != Variation::Versions || (self.versions.len() > 1 && self.resource.group != "autoscaling")
    }

    /// Runs one case. Returns the number of writes.
    pub(crate) async fn run_case(&self, variation: Variation, number: usize) -> anyhow::Result<usize> {
        let (run, id, seed) = (self.run, self.resource.id(), self.run.args.seed);
        let vary = format!("{variation:?}").to_lowercase();
        let label = match variation {
            Variation::Fields => number.to_string(),
            _ => format!("{vary}-{number}"),
        };
        let mut generator = Generator::new(self.schemas, &run.corpus.values, &format!("{seed} {id} {label}"));
        // Versions of a cluster-scoped kind share one name space, so include the per-version hash in the name.
        let name = format!("{}-{label}", self.namespace);
        let sample = self.sample(&mut generator, number).to_string();
        let node = if variation == Variation::Users {
            &name
        } else {
            SAMPLE_NODE
        };
        let sample: Value = serde_json::from_str(&sample.replace("$name", &name).replace(SAMPLE_NODE, node))?;
        let namespace = sample["metadata"]["namespace"].as_str().unwrap_or(&self.namespace);
        let collection = self.resource.collection(namespace);
        let users = match variation {
            Variation::Users => {
                Some(Box::pin(Users::create(run, &mut generator, self.resource, namespace, &name)).await?)
            }
            _ => None,
        };
        let path = format!(
            "{collection}/{}",
            sample["metadata"]["name"].as_str().unwrap_or_default()
        );
        let replay = run.replay(&format!("--seed {seed} --kind {id} --vary {vary} --case {number}"));
        let is_global = run.corpus.global.contains(&self.resource.kind);
        let mut choice = Generator::new(self.schemas, &run.corpus.values, &format!("{seed} {id} {label} delete"));
        let mut case = Case {
            subject: self,
            session: Session::new(run, self.resource, path, replay),
            generator,
            variation,
            users,
            is_global,
            deletes_collection: !is_global && self.resource.allows("deletecollection") && choice.chance(25),
        };
        Box::pin(case.run(&collection, &sample)).await?;
        case.session.clean_up().await?;
        if let Some(users) = &case.users {
            users.clean_up().await?;
        }
        Ok(case.session.writes)
    }

    fn sample(&self, generator: &mut Generator<'a>, number: usize) -> Value {
        let turn = number.wrapping_add(self.run.args.seed as usize);
        let mut sample = match turn.checked_rem(self.samples.len()) {
            Some(index) => self.samples[index].clone(),
            None => {
                let mut object = generator.minimal(self.schema);
                if let Some(spec) = self.schemas.child(self.schema, "spec") {
                    object["spec"] = generator.minimal(spec);
                }
                object
            }
        };
        if self.run.args.manifests.is_some() {
            sample["apiVersion"] = json!(self.resource.api_version());
            sample["kind"] = json!(self.resource.kind);
            sample["metadata"] = Value::Null;
        }
        if sample.get("metadata").is_none_or(Value::is_null) {
            sample["metadata"] = json!({"name": "$name"});
        }
        sample
    }
}

struct Case<'s, 'a> {
    subject: &'s Subject<'a>,
    session: Session<'a>,
    generator: Generator<'a>,
    variation: Variation,
    users: Option<Users<'a>>,
    /// True if a mutated object of this kind could affect other cases. Its mutations are only dry runs.
    is_global: bool,
    /// True if the object is deleted by a `deletecollection` that selects it.
    deletes_collection: bool,
}

impl<'a> Case<'_, 'a> {
    async fn run(&mut self, collection: &str, sample: &Value) -> anyhow::Result<()> {
        let resource = self.subject.resource;
        self.try_each_user(collection, sample).await?;
        self.create(collection, sample).await?;
        if self.session.stored.is_some()
            && !self.is_global
            && let (Some(status), Some(_)) = (sample.get("status"), resource.subresource("status"))
        {
            let request = patch::patch(
                &format!("{}/status", self.session.path),
                patch::MERGE,
                json!({"status": status}),
            );
            self.session
                .write(&request.with("fieldManager=controller"), &Change::default())
                .await?;
        }
        if let Some(stored) = self.session.stored.clone() {
            self.try_each_user(collection, &stored).await?;
        }
        for _ in 0..UPDATES * (1 + resource.subresources.len()) {
            self.update().await?;
            if self.variation == Variation::Versions {
                self.apply_some().await?;
            }
        }
        self.delete().await?;
        for _ in 0..LATE_UPDATES {
            self.update().await?;
        }
        self.delete().await
    }

    /// Tries a random half of the verbs as each user, with dry runs. The object need not exist.
    async fn try_each_user(&mut self, collection: &str, object: &Value) -> anyhow::Result<()> {
        let Some(users) = &self.users else { return Ok(()) };
        let resource = self.subject.resource;
        let path = &self.session.path;
        let by_name = format!(
            "fieldSelector=metadata.name%3D{}",
            object["metadata"]["name"].as_str().unwrap_or_default()
        );
        let mut requests = match self.session.stored {
            None => vec![("create", Request::new(Method::POST, collection, Some(object.clone())))],
            Some(_) => vec![
                ("get", Request::new(Method::GET, path, None)),
                ("list", Request::new(Method::GET, collection, None).with(&by_name)),
                (
                    "list",
                    Request::new(Method::GET, collection, None).with("labelSelector=never"),
                ),
                ("delete", Request::new(Method::DELETE, path, None)),
            ],
        };
        requests.push(("update", Request::new(Method::PUT, path, Some(object.clone()))));
        requests.push(("patch", patch::apply(path, object.clone())));
        for user in &users.all {
            for (_, request) in requests
                .iter()
                .filter(|(verb, _)| resource.allows(verb) && self.generator.chance(50))
            {
                let request = request.clone().by(user);
                if request.method == Method::GET {
                    self.session.read(&request).await?;
                } else {
                    self.session
                        .write(&request.with("fieldManager=alice").dry_run(), &Change::default())
                        .await?;
                }
            }
        }
        Ok(())
    }

    async fn create(&mut self, collection: &str, sample: &Value) -> anyhow::Result<()> {
        let post = |object: &Value| Request::new(Method::POST, collection, Some(object.clone()));
        let is_stored = self.subject.resource.allows("get");
        let path = self.session.path.clone();
        let mut object = sample.clone();
        let mut kept = match is_stored && self.generator.chance(35) {
            true => patch::apply(&path, object.clone()),
            false => post(&object),
        }
        .with("fieldManager=alice");
        let outcome = self.session.write(&kept.dry_run(), &Change::default()).await?;
        let is_listed = self.subject.run.args.manifests.is_none();
        anyhow::ensure!(
            outcome.response.is_success() || !is_listed,
            "kube-apiserver rejected a sample from samples.yaml: {}: {kept}",
            super::compare::summary(&outcome.response)
        );
        for _ in 0..CREATES {
            let change = mutate::choose(&mut self.generator, &object, self.subject.schema, None);
            let (user, own_change) = self.sender(&object, &change);
            let changed = own_change.apply(&object);
            let request = match self.generator.below(20) {
                0..5 if is_stored => patch::apply(&path, changed.clone()),
                5 if is_stored => Request::new(Method::PUT, &path, Some(changed.clone())),
                _ => post(&changed),
            };
            let request = self.with_options(request).by(&user);
            let outcome = self.session.write(&request.dry_run(), &change).await?;
            let is_same_object = change.apply(&object)["metadata"]["name"] == sample["metadata"]["name"];
            if self.generator.chance(60) && outcome.is_accepted && outcome.is_equal && is_same_object && !self.is_global
            {
                (object, kept) = (changed, request);
            }
        }
        if is_stored {
            self.store(&kept, &Change::default()).await?;
        }
        Ok(())
    }

    /// Chooses the API version of a request. Returns the resource, the path and the stored object in that version.
    async fn version(&mut self) -> anyhow::Result<Option<(&'a Resource, String, Value)>> {
        let Some(stored) = self.session.stored.clone() else {
            return Ok(None);
        };
        let own = self.subject.resource;
        if self.variation != Variation::Versions {
            return Ok(Some((own, self.session.path.clone(), stored)));
        }
        let resource = self.generator.pick(&self.subject.versions).copied().unwrap_or(own);
        let path = self.session.path.replacen(&own.root(), &resource.root(), 1);
        let stored = self.session.read(&Request::new(Method::GET, &path, None)).await?;
        Ok(stored.map(|stored| (resource, path, stored)))
    }

    /// Applies a part of the stored object.
    async fn apply_some(&mut self) -> anyhow::Result<()> {
        let Some((_, path, stored)) = self.version().await? else {
            return Ok(());
        };
        let request = patch::apply_some(&mut self.generator, &path, &stored);
        self.try_write(request, &Change::default(), 60).await
    }

    /// Changes one field through the object's own path or through one of its subresources.
    async fn update(&mut self) -> anyhow::Result<()> {
        let Some((resource, path, stored)) = self.version().await? else {
            return Ok(());
        };
        let schemas = self.subject.schemas;
        let target = self.generator.below(resource.subresources.len() + 1);
        let Some(subresource) = resource.subresources.get(target) else {
            let change = mutate::choose(&mut self.generator, &stored, schemas.of(resource)?, None);
            let (user, own_change) = self.sender(&stored, &change);
            let request = patch::update(&mut self.generator, &path, &stored, &own_change).by(&user);
            return self.try_write(request, &change, 40).await;
        };
        let path = format!("{path}/{}", subresource.name);
        let schema = schemas.of(subresource)?;
        if subresource.allows("create") {
            return self.act(subresource, schema, &path, &stored).await;
        }
        let current = match subresource.kind == resource.kind {
            true => Some(stored),
            false => self.session.read(&Request::new(Method::GET, &path, None)).await?,
        };
        let Some(current) = current else { return Ok(()) };
        let focus = self.generator.chance(70).then(|| focus(&subresource.name));
        let change = mutate::choose(&mut self.generator, &current, schema, focus);
        let (user, own_change) = self.sender(&current, &change);
        let request = match subresource.allows("patch") {
            true => patch::update(&mut self.generator, &path, &current, &own_change),
            false => Request::new(Method::PUT, &path, Some(own_change.apply(&current))),
        };
        self.try_write(request.by(&user), &change, 40).await
    }

    /// Posts to a subresource with a body of its own kind: a Binding, an Eviction or a TokenRequest.
    async fn act(
        &mut self,
        subresource: &Resource,
        schema: Field<'a>,
        path: &str,
        stored: &Value,
    ) -> anyhow::Result<()> {
        let samples: Vec<&Value> = self
            .subject
            .run
            .corpus
            .samples
            .iter()
            .filter(|sample| subresource.holds(sample))
            .collect();
        let mut body = self
            .generator
            .pick(&samples)
            .map_or_else(|| json!({}), |sample| (*sample).clone());
        body["metadata"] = json!({"name": stored["metadata"]["name"]});
        let change = mutate::choose(&mut self.generator, &body, schema, None);
        let (user, own_change) = self.sender(&body, &change);
        let request = Request::new(Method::POST, path, Some(own_change.apply(&body)));
        self.try_write(request.by(&user), &change, 15).await
    }

    async fn delete(&mut self) -> anyhow::Result<()> {
        if self.session.stored.is_none() {
            return Ok(());
        }
        let path = self.session.path.clone();
        let mut request = Request::new(Method::DELETE, &path, None);
        for _ in 0..2 {
            let options = self.generator.listed("DeleteOptions");
            let tried = Request::new(Method::DELETE, &path, Some(options)).by(&self.user());
            let outcome = self.session.write(&tried.dry_run(), &Change::default()).await?;
            if outcome.is_accepted && outcome.is_equal && !self.is_global {
                request = tried;
            }
        }
        if let Some((collection, name)) = path.rsplit_once('/').filter(|_| self.deletes_collection) {
            collection.clone_into(&mut request.path);
            request = request.with(&format!("fieldSelector=metadata.name%3D{name}"));
        }
        self.store(&request, &Change::default()).await
    }

    /// Sends a dry run. If both servers accept it with equal results, sends the real write with a probability of
    /// `percent`.
    async fn try_write(&mut self, request: Request, change: &Change<'_>, percent: usize) -> anyhow::Result<()> {
        let request = self.with_options(request);
        let outcome = self.session.write(&request.dry_run(), change).await?;
        if self.generator.chance(percent) && outcome.is_accepted && outcome.is_equal && !self.is_global {
            self.store(&request, change).await?;
        }
        Ok(())
    }

    /// Sends a write that is not a dry run.
    async fn store(&mut self, request: &Request, change: &Change<'_>) -> anyhow::Result<()> {
        self.session.write(request, change).await?;
        match &self.users {
            Some(users) if self.session.stored.is_some() => Box::pin(users.settle()).await,
            _ => Ok(()),
        }
    }

    /// Chooses the sender of a request.
    fn user(&mut self) -> User {
        match &self.users {
            Some(users) => self.generator.pick(&users.all).cloned().unwrap_or_default(),
            None if self.variation == Variation::Admission => admission::user(&mut self.generator),
            None => User::default(),
        }
    }

    /// Chooses who makes a change: the client, or a mutating webhook while the client restates the kind. Returns the
    /// sender and the client's change.
    fn sender(&mut self, object: &Value, change: &Change<'a>) -> (User, Change<'a>) {
        if self.variation != Variation::Admission || self.generator.chance(40) {
            return (self.user(), change.clone());
        }
        let restated = Change {
            path: vec![Step::Key("kind".to_owned())],
            value: Some(object["kind"].clone()),
        };
        (admission::patching_user(&mut self.generator, object, change), restated)
    }

    fn with_options(&mut self, request: Request) -> Request {
        let request = request.with(if self.generator.chance(50) {
            "fieldManager=alice"
        } else {
            "fieldManager=bob"
        });
        match self.generator.below(10) {
            0 | 1 => request.with("fieldValidation=Strict"),
            2 => request.with("fieldValidation=Ignore"),
            _ => request,
        }
    }
}

/// Returns the property that a subresource is meant to change.
fn focus(subresource: &str) -> &str {
    match subresource {
        "approval" => "conditions",
        "ephemeralcontainers" => "ephemeralContainers",
        "finalize" => "finalizers",
        "resize" => "resources",
        "scale" => "replicas",
        other => other,
    }
}
