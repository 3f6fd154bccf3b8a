//! Storing of one batch of objects.

use std::sync::Arc;

use bytes::Bytes;
use engenho_apimachinery::json::{fields, items, text, texts};
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::import::{self, NODE_PORT_KEYS};
use engenho_apiserver::{Status, object};
use engenho_catalog::{Resource, Verb};
use serde::Deserialize;
use serde_json::Value;

use crate::id::{Id, group_version, service_key};
use crate::marks::{self, Mark};
use crate::state::{State, refusal};
use crate::transaction::Transaction;
use crate::wire::{BATCH_OBJECTS_MAX, Phase, Problem, Written};

/// The annotation of a local PersistentVolume until the finish. Its node makes no scheduled backup of it.
pub(crate) const PENDING: &str = "engenho.io/import-pending";
/// Maximum length of a storage key. A valid name is far shorter.
const KEY_BYTES_MAX: usize = 8 << 10;
/// Maximum number of characters in a message about one object.
const MESSAGE_CHARS_MAX: usize = 2_000;

/// The fields that identify an object.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Head {
    api_version: String,
    kind: String,
    metadata: Name,
}

#[derive(Deserialize)]
struct Name {
    name: String,
    #[serde(default)]
    namespace: String,
}

/// The cause of an object not being stored.
enum Failure {
    /// The object is at fault, and the batch goes on.
    Rejected(String),
    Batch(Status),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::Batch(status)
    }
}

/// Returns the room in the store quota, if there is a quota.
pub(crate) fn free_bytes(server: &Loopback) -> Option<u64> {
    let used = server.storage().client().store.live_bytes();
    server.store_quota().get().map(|quota| quota.saturating_sub(used))
}

/// Fails unless the store quota has room for `bytes`.
pub(crate) fn check_room(server: &Loopback, bytes: u64) -> Result<(), Status> {
    match free_bytes(server).filter(|free| *free < bytes) {
        None => Ok(()),
        Some(free) => Err(refusal(format!(
            "the import needs at least {} KiB, but only {} KiB of the store quota are free: restart the control members \
             with a larger --store-quota, and run the import again",
            bytes.div_ceil(1 << 10),
            free >> 10
        ))),
    }
}

/// Stores the objects in `body`, which has one on each line.
pub(crate) async fn write(server: &Loopback, state: &State, body: &Bytes) -> Result<Written, Status> {
    if state.progress.phase != Phase::Copying || !state.swept.is_empty() {
        return Err(refusal("this pass of the import has ended: run the import again"));
    }
    let mut batch = Batch {
        server,
        pass: state.progress.pass,
        txn: Transaction::new(server, state, None),
        written: Written::default(),
    };
    // An object can depend on one of another kind, such as its Namespace or CRD.
    for run in split(body)?.chunk_by(|a, b| a.0.kind == b.0.kind) {
        for (head, json) in run {
            batch.add(head, json).await?;
            tokio::task::consume_budget().await;
        }
        batch.commit().await?;
    }
    Ok(batch.written)
}

/// Splits a batch into its objects.
pub(crate) fn split(body: &Bytes) -> Result<Vec<(Head, Bytes)>, Status> {
    let mut objects = Vec::new();
    for line in body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        let fits = |head: &Head| {
            let Name { name, namespace } = &head.metadata;
            head.api_version.len() + head.kind.len() + namespace.len() + name.len() <= KEY_BYTES_MAX
        };
        let number = objects.len() + 1;
        if number > BATCH_OBJECTS_MAX {
            return Err(Status::bad_request(format!(
                "a batch has at most {BATCH_OBJECTS_MAX} objects"
            )));
        }
        // The parser's message could quote a Secret.
        let head = serde_json::from_slice(line).ok().filter(fits).ok_or_else(|| {
            Status::bad_request(format!(
                "object {number} of the batch is not JSON with a valid apiVersion, kind and name"
            ))
        })?;
        objects.push((head, body.slice_ref(line)));
    }
    Ok(objects)
}

struct Batch<'a> {
    server: &'a Loopback,
    pass: u64,
    txn: Transaction<'a>,
    written: Written,
}

impl Batch<'_> {
    async fn commit(&mut self) -> Result<(), Status> {
        check_room(self.server, self.txn.growth())?;
        self.txn.commit().await
    }

    /// Stores or rejects one object, and marks it as sent in this pass.
    async fn add(&mut self, head: &Head, json: &Bytes) -> Result<(), Status> {
        let (catalog, (group, version)) = (self.server.catalog(), group_version(&head.api_version));
        let (kind, Name { name, namespace }) = (&head.kind, &head.metadata);
        let resource = catalog.kind(group, version, kind);
        let key = match resource {
            Some(resource) => resource.storage_key(namespace, name),
            None => storage_key::object(group, kind, Some(namespace), name),
        };
        let mark_key = marks::key_of(&key);
        if self.txn.is_full() || self.txn.touches(&mark_key) {
            self.commit().await?;
        }
        let before = Mark::read(self.server, &key)?;
        let mut mark = Mark {
            pass: self.pass,
            is_rejected: false,
            ..before.clone()
        };
        let stored = match resource {
            Some(resource) => self.store(resource, &key, json, &mut mark).await,
            None => Err(Failure::Rejected(format!(
                "this cluster does not serve {kind} in {}",
                head.api_version
            ))),
        };
        match stored {
            Ok(()) => {}
            Err(Failure::Batch(status)) => return Err(status),
            Err(Failure::Rejected(message)) => {
                mark.is_rejected = true;
                self.written.rejected.push(problem(&key, &message));
            }
        }
        if mark != before {
            let put = mark.put(self.server, resource.map(AsRef::as_ref), &key)?;
            self.txn.change(&mark_key, mark.revision, put);
        }
        Ok(())
    }

    async fn store(
        &mut self,
        resource: &Arc<Resource>,
        key: &str,
        json: &Bytes,
        mark: &mut Mark,
    ) -> Result<(), Failure> {
        let (server, id) = (self.server, Id::of(key));
        self.check_place(resource, id)?;
        let digest = blake3::hash(json).to_hex()[..32].to_owned();
        let existed = server.storage().revision_of(key).is_some();
        if existed && mark.digest == digest {
            self.written.unchanged += 1;
            return Ok(());
        }
        if id.is_core("services") {
            self.free_allocations(key, json).await?;
        }
        let prepared = import::prepare(server, resource, json).map_err(|status| Failure::Rejected(status.message))?;
        let mut new = prepared.object;
        if id.is_core("namespaces") {
            keep_own_annotations(&mut new, &server.get(key)?.unwrap_or_default());
        } else if id.is_core("pods") {
            let node = new["spec"].as_object_mut().and_then(|spec| spec.remove("nodeName"));
            mark.node = node.map(|node| text(&node).to_owned());
        } else if id.is_core("persistentvolumes") && ["local", "hostPath"].iter().any(|of| new["spec"][of].is_object())
        {
            new["metadata"]["annotations"][PENDING] = "true".into();
        }
        mark.digest = digest;
        mark.is_dependent = !object::owner_references(&new).is_empty() || id.is_core("persistentvolumes");
        let revision = server.storage().revision_of(key).unwrap_or_default();
        self.txn.put(resource, key, revision, &new)?;
        self.txn.add(prepared.allocations);
        if !prepared.warnings.is_empty() {
            self.written.warnings.push(problem(key, &prepared.warnings.join("; ")));
        }
        self.written.updated += u64::from(existed);
        self.written.created += u64::from(!existed);
        Ok(())
    }

    /// Rejects an object that only this cluster may write, or whose namespace is missing.
    fn check_place(&self, resource: &Resource, id: Id<'_>) -> Result<(), Failure> {
        let is_own = matches!(
            (id.group, id.plural, id.namespace, id.name),
            ("core", "nodes", ..)
                | ("core", "services", "default", "kubernetes")
                | ("networking.k8s.io", "ipaddresses", ..)
                | ("networking.k8s.io", "servicecidrs", _, "kubernetes")
        );
        if is_own || !resource.is_stored() || !resource.verbs.contains(Verb::Create) {
            return Err(Failure::Rejected("this cluster manages the object itself".to_owned()));
        }
        let namespace = storage_key::cluster_scoped(storage_key::NAMESPACES, id.namespace);
        if resource.namespaced && self.server.storage().revision_of(&namespace).is_none() {
            return Err(Failure::Rejected(format!(
                "the namespace {:?} was not imported: run the import again if it is new",
                id.namespace
            )));
        }
        Ok(())
    }

    /// Frees the cluster IPs and node ports of a Service, by removing its earlier version and the Services that had
    /// them in an earlier pass. This pass sends those again if they still exist.
    async fn free_allocations(&mut self, key: &str, json: &Bytes) -> Result<(), Failure> {
        let service: Value = serde_json::from_slice(json).unwrap_or_default();
        let is_dns = items(&service["spec"]["ports"]).iter().any(|port| port["port"] == 53);
        let wanted = allocations(&service);
        if wanted.is_empty() || wanted.iter().any(|(key, _)| self.txn.touches(key)) {
            // The allocator has to see the allocations of this batch.
            self.commit().await?;
        }
        let mut outdated = vec![key.to_owned()];
        for (allocation, what) in wanted {
            let Some(found) = self.server.get(&allocation)? else {
                continue;
            };
            let holder = found.pointer("/spec/parentRef").unwrap_or(&found);
            let holder = format!("{}/{}", text(&holder["namespace"]), text(&holder["name"]));
            let holder_key = service_key(&holder);
            if outdated.contains(&holder_key) {
                continue;
            }
            self.commit().await?;
            let mark = Mark::read(self.server, &holder_key)?;
            // The source's own DNS server takes the address from the built-in one.
            let is_built_in_dns = holder == "kube-system/kube-dns" && !mark.is_stored() && is_dns;
            if !is_built_in_dns && (!mark.is_stored() || mark.pass == self.pass) {
                return Err(Failure::Rejected(format!(
                    "{what} belongs to the Service {holder}: give one of the two another, and run the import again"
                )));
            }
            outdated.push(holder_key);
        }
        for key in outdated {
            if let Some(stored) = self.server.get(&key)? {
                self.txn.remove(&key, &stored)?;
                self.commit().await?;
            }
        }
        Ok(())
    }
}

/// Returns the storage key and a description of each cluster IP and node port of a Service.
fn allocations(service: &Value) -> Vec<(String, String)> {
    let spec = &service["spec"];
    let ips = texts(&spec["clusterIPs"]).chain(spec["clusterIP"].as_str());
    let ips = ips.map(|ip| {
        (
            storage_key::object("networking.k8s.io", "ipaddresses", None, ip),
            format!("the cluster IP {ip}"),
        )
    });
    let ports = items(&spec["ports"]).iter().map(|port| &port["nodePort"]);
    let ports = ports.chain([&spec["healthCheckNodePort"]]).filter_map(Value::as_u64);
    ips.chain(ports.map(|port| (format!("{NODE_PORT_KEYS}{port}"), format!("the node port {port}"))))
        .collect()
}

/// Keeps the annotations in which controllers have recorded their one-time work on `kube-system`.
fn keep_own_annotations(new: &mut Value, old: &Value) {
    for (name, value) in fields(&old["metadata"]["annotations"]) {
        if object::name(old) == "kube-system"
            && name.contains("engenho.io/")
            && new["metadata"]["annotations"].get(name).is_none()
        {
            new["metadata"]["annotations"][name] = value.clone();
        }
    }
}

fn problem(key: &str, message: &str) -> Problem {
    Problem {
        object: Id::of(key).to_string(),
        message: format!("{message:.MESSAGE_CHARS_MAX$}"),
    }
}
