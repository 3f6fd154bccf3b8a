//! The ways out through the other objects of a namespace: its token Secrets, and the data of its privileged pods.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_apimachinery::token_secret;
use engenho_features::KubernetesVersion;
use engenho_podsecurity::LevelVersion;
use serde_json::Value;

use super::plan::{self, Limits, Reach};
use super::uses::{Claim, Uses};
use crate::base::object;
use crate::context::ServerState;
use crate::protocol::status::Status;
use crate::storage::parse_stored;

/// Estimated memory of one name in a summary.
const NAME_BYTES: usize = 64;

/// The inputs of [`Limits::of_host`] besides the pod: the versions, and the exempt RuntimeClasses.
type Standard = (KubernetesVersion, LevelVersion, Vec<String>);

/// The cached summary of a stored pod or workload.
struct Workload {
    standard: Standard,
    /// Such as `pods/web`.
    name: String,
    can_run: bool,
    host: Option<Reach>,
    uses: Uses,
}

impl Workload {
    fn bytes(&self) -> usize {
        let violations = match &self.host {
            Some(Reach::Host(_, text)) => text.len(),
            _ => 0,
        };
        size_of::<Self>() + self.uses.count() * NAME_BYTES + violations
    }
}

/// One check of one user in one namespace. It looks up each ServiceAccount and Secret once.
pub(crate) struct Inventory<'a> {
    server: &'a ServerState,
    limits: &'a Limits<'a>,
    accounts: RefCell<BTreeMap<String, Option<Reach>>>,
    secrets: RefCell<BTreeMap<String, Option<Reach>>>,
}

impl<'a> Inventory<'a> {
    pub(crate) fn new(server: &'a ServerState, limits: &'a Limits<'a>) -> Self {
        Self {
            server,
            limits,
            accounts: RefCell::default(),
            secrets: RefCell::default(),
        }
    }

    /// Returns the way out through `pod`, which is `owner` itself or its template.
    pub(crate) fn of_pod(&self, owner: &Value, pod: &Value) -> Result<Option<Reach>, Status> {
        let uses = Uses::of(owner, pod);
        match self.direct(self.limits.of_host(pod), &uses)? {
            Some(reach) => Ok(Some(reach)),
            None => self.of_claims(&Vec::from_iter(uses.written_claims())),
        }
    }

    pub(crate) fn of_account(&self, account: &str) -> Option<Reach> {
        let mut accounts = self.accounts.borrow_mut();
        let found = accounts.entry(account.to_owned());
        found.or_insert_with(|| self.limits.of_account(account)).clone()
    }

    /// Returns the way out through the token in a Secret.
    pub(crate) fn of_token(&self, secret: &Value) -> Option<Reach> {
        let reach = self.of_account(plan::token_account(secret)?)?;
        Some(reach.through(format!("the Secret {} holds a token", object::name(secret))))
    }

    /// Like [`Self::of_token`], for the stored Secret with this name.
    pub(crate) fn of_secret(&self, name: &str) -> Result<Option<Reach>, Status> {
        if let Some(known) = self.secrets.borrow().get(name) {
            return Ok(known.clone());
        }
        let secret = stored_token(self.server, object::name(self.limits.namespace), name)?;
        let reach = secret.and_then(|secret| self.of_token(&secret));
        self.secrets.borrow_mut().insert(name.to_owned(), reach.clone());
        Ok(reach)
    }

    /// Returns the way out through a write to one of these claims.
    pub(crate) fn of_claims(&self, claims: &[&Claim]) -> Result<Option<Reach>, Status> {
        if claims.is_empty() {
            return Ok(None);
        }
        for workload in self.workloads()? {
            let mut used = workload.uses.claims.iter();
            if let Some(claim) = used.find(|used| claims.iter().any(|claim| claim.overlaps(used)))
                && let Some(reach) = self.direct(workload.host.clone(), &workload.uses)?
            {
                let ordinal = if claim.has_ordinal { "-N" } else { "" };
                let link = format!("{} uses the claim {}{ordinal}", workload.name, claim.name);
                return Ok(Some(reach.through(link)));
            }
        }
        Ok(None)
    }

    /// Returns the way out through a write to the ConfigMap or Secret `name`.
    pub(crate) fn of_readers(&self, plural: &str, name: &str) -> Result<Option<Reach>, Status> {
        let mut readers = self.workloads()?;
        readers.retain(|workload| match plural {
            "secrets" => workload.uses.secrets.contains(name),
            _ => workload.uses.config_maps.contains(name),
        });
        let mut claims = Vec::new();
        for reader in &readers {
            if let Some(reach) = self.direct(reader.host.clone(), &reader.uses)? {
                return Ok(Some(reach.through(format!("{} reads it", reader.name))));
            }
            claims.extend(reader.uses.written_claims());
        }
        // The replicas of a workload follow each other.
        claims.dedup();
        let reach = self.of_claims(&claims)?;
        Ok(reach.map(|reach| reach.through("a pod that reads it writes to a claim".to_owned())))
    }

    /// Returns a pod's way out to the host, or through a token that it has.
    fn direct(&self, host: Option<Reach>, uses: &Uses) -> Result<Option<Reach>, Status> {
        if let Some(reach) = host.or_else(|| self.of_account(&uses.account)) {
            return Ok(Some(reach));
        }
        for name in &uses.secrets {
            if let Some(reach) = self.of_secret(name)? {
                return Ok(Some(reach));
            }
        }
        Ok(None)
    }

    /// Returns the namespace's pods and workloads that run, or can be made to.
    fn workloads(&self) -> Result<Vec<Arc<Workload>>, Status> {
        let limits = self.limits;
        let storage = &self.server.storage;
        let cache = &self.server.workloads;
        let enforced = limits.enforced();
        let standard = (
            limits.version,
            enforced,
            limits.config.exemptions.runtime_classes.clone(),
        );
        let mut workloads = Vec::new();
        for (group, plural, pointer) in plan::runnable_kinds() {
            let prefix = super::prefix(group, plural, object::name(limits.namespace));
            for kv in storage.list(&prefix)?.kvs {
                if let Some(cached) = cache.get::<Workload>(&kv).filter(|it| it.standard == standard) {
                    workloads.push(cached);
                    continue;
                }
                let stored = parse_stored(&object::without_managed_fields(&storage.open(&kv)?.bytes))?;
                let pod = stored.pointer(pointer).unwrap_or(&Value::Null);
                let host = limits.of_host(pod);
                // Pod Security refuses the pods of such a template to everyone.
                let is_refused =
                    plural != "pods" && matches!(&host, Some(Reach::Host(broken, _)) if broken.level <= enforced.level);
                let workload = Arc::new(Workload {
                    standard: standard.clone(),
                    name: format!("{plural}/{}", object::name(&stored)),
                    can_run: !is_refused && !plan::has_ended(&stored),
                    host,
                    uses: Uses::of(&stored, pod),
                });
                cache.insert(&kv, Arc::<Workload>::clone(&workload), workload.bytes());
                workloads.push(workload);
            }
        }
        workloads.retain(|workload| workload.can_run);
        Ok(workloads)
    }
}

/// Decodes a Secret if it may hold a ServiceAccount's token.
pub(crate) fn decode_token(json: &[u8]) -> Result<Option<Value>, Status> {
    let found = memchr::memmem::find(json, token_secret::TYPE.as_bytes());
    found.map(|_| parse_stored(json)).transpose()
}

/// Like [`decode_token`], for a stored Secret.
pub(crate) fn stored_token(server: &ServerState, namespace: &str, name: &str) -> Result<Option<Value>, Status> {
    let key = storage_key::namespaced(storage_key::SECRETS, namespace, name);
    match server.storage.get(&key)? {
        Some(stored) => decode_token(&stored.bytes),
        None => Ok(None),
    }
}
