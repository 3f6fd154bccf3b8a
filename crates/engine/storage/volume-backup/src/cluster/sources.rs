//! The queries of `engenho restore`: the data that a namespace can get back, and the files of a backup.
//!
//! A child process reads each repository, so that neither its index nor its credentials reach the user or stay in the
//! member.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use bytes::Bytes;
use engenho_apimachinery::json::text;
use engenho_apimachinery::{json_selector, storage_key};
use engenho_apiserver::extension::{Extensions, Handler, Loopback, RequestInfo};
use engenho_apiserver::status::GroupResource;
use engenho_apiserver::{Attributes, Body, Identity, Status, body};
use engenho_client::Kind as _;
use engenho_volume_api::DeletedClaim;
use foundation::sync::FairSlots;
use foundation::task;
use futures_util::future::join_all;
use http::{Request, Response, header};
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, Secret};
use kube::ResourceExt;
use serde::Deserialize;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::objects::{REPOSITORIES, RESTORES, Repository, unix_ms};
use super::{GROUP, dispatch, kept};
use crate::job::{Job, Launch, Runner};
use crate::restore::reader::{Order, Place, Scope};
use crate::restore::records::{self, Record};
use crate::restore::request::{FILES, FileQuery, SOURCES, Source, Sources};
use crate::service::duty::Peer;
use crate::task::Incarnation;
use crate::{BackupConfig, api};

const RESOURCE: GroupResource<'static> = GroupResource {
    group: GROUP,
    resource: RESTORES,
};
/// Number of queries at a time. Administrators and tenants each have as many.
const QUERIES_MAX: usize = 4;
const QUERY_BYTES_MAX: usize = 16 << 10;
const LIST_BYTES_MAX: usize = 32 << 20;
/// Time for a free slot, and for the list of a repository. Both fit into the timeout of a request.
const SLOT_DEADLINE: Duration = Duration::from_secs(10);
const LIST_DEADLINE: Duration = Duration::from_secs(40);
/// Time for the leader to keep the data of a deleted claim.
const RELEASE_DEADLINE: Duration = Duration::from_secs(15);
const RELEASE_POLL: Duration = Duration::from_millis(500);
/// Time after which a client that does not read loses its transfer.
const STALL_MAX: Duration = Duration::from_secs(60);
const CHUNK_BYTES: usize = 64 << 10;

/// Adds the queries to an API server. `is_enabled` tells whether the cluster has format level 7.
pub fn install_sources(
    extensions: &mut Extensions,
    config: BackupConfig,
    cluster: String,
    is_enabled: impl Fn() -> bool + Send + Sync + 'static,
) {
    extensions.handlers.push(Arc::new(Queries {
        config,
        cluster,
        is_enabled: Box::new(is_enabled),
        runner: Arc::default(),
        slots: FairSlots::new(QUERIES_MAX),
    }));
}

struct Queries {
    config: BackupConfig,
    cluster: String,
    is_enabled: Box<dyn Fn() -> bool + Send + Sync>,
    runner: Arc<Runner>,
    slots: FairSlots,
}

/// The namespace of a query.
struct Subject {
    name: String,
    labels: serde_json::Value,
    /// `None` for an administrator.
    incarnation: Option<Incarnation>,
    /// `None` if it does not exist.
    present: Option<Incarnation>,
}

/// The name of a BackupRepository, or `None` for the destination, with its order or the reason for none.
type Reading = (Option<String>, Result<Order, String>);

#[async_trait]
impl Handler for Queries {
    fn handles(&self, info: &RequestInfo) -> bool {
        info.resource_request
            && (&*info.group, &*info.resource, &*info.subresource, &*info.verb) == (GROUP, RESTORES, "", "create")
            && !info.namespace.is_empty()
            && [SOURCES, FILES].contains(&&*info.name)
    }

    async fn serve(
        &self,
        server: &Loopback,
        info: &RequestInfo,
        user: &Identity,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        if !(self.is_enabled)() {
            let message =
                "restores of data need format level 7: upgrade all members, and run `engenho upgrade finalize`";
            return Err(Status::bad_request(message));
        }
        let storage = server.storage();
        storage.linearize().await.map_err(|error| storage.read_status(&error))?;
        let tenant = server.tenant_of(user).await;
        let subject = subject(server, &info.namespace, tenant.is_none())?;
        let slot = timeout(SLOT_DEADLINE, self.slots.acquire(tenant)).await;
        let slot = slot.map_err(|_| Status {
            message: "this member is busy with other restores: try again".to_owned(),
            ..Status::too_many_requests()
        })?;
        let readings = self.readings(server, &subject)?;
        let (content_type, body) = if &*info.name == SOURCES {
            let sources = Box::pin(self.sources(server, &subject, readings)).await?;
            ("application/json", body::full(json!(sources).to_string()))
        } else {
            // With this right, the user could restore the backup into a claim and read that.
            let pods = Attributes {
                identity: user.clone(),
                resource_request: true,
                verb: "create".to_owned(),
                version: "v1".to_owned(),
                resource: "pods".to_owned(),
                namespace: subject.name.clone(),
                ..Attributes::default()
            };
            if !server.allows(&pods).await {
                let message = "reading a backup requires the right to create pods in its namespace";
                return Err(Status::forbidden(RESOURCE, FILES, message));
            }
            let sent = body::read(request.into_body(), QUERY_BYTES_MAX).await;
            let sent = sent.map_err(|error| Status::bad_request(error.to_string()))?;
            let query: FileQuery =
                serde_json::from_slice(&sent).map_err(|error| Status::bad_request(error.to_string()))?;
            let reading = readings.into_iter().find(|(name, _)| *name == query.repository);
            let (_, order) = reading.ok_or_else(|| Status::bad_request("the namespace has no such repository"))?;
            let mut order = order.map_err(Status::bad_request)?;
            order.file = Some(query);
            let chunks = self.start(order, self.config.timeout);
            let frames = futures_util::stream::unfold(chunks, |mut chunks| async {
                let frame = http_body::Frame::data(chunks.recv().await?);
                Some((Ok::<_, std::convert::Infallible>(frame), chunks))
            });
            let frames = body::boxed(http_body_util::StreamBody::new(frames));
            ("application/octet-stream", body::until_dropped(frames, slot))
        };
        let response = Response::builder().header(header::CONTENT_TYPE, content_type);
        response.body(body).map_err(Status::internal)
    }
}

fn subject(server: &Loopback, name: &str, is_administrator: bool) -> Result<Subject, Status> {
    let key = storage_key::cluster_scoped(storage_key::NAMESPACES, name);
    let stored = server.storage().get(&key)?;
    let namespace = stored.map(|stored| Namespace::from_json(&stored.bytes));
    let namespace = namespace.transpose().map_err(Status::internal)?;
    if namespace.is_none() && !is_administrator {
        let message = "only a cluster administrator can restore the data of a deleted namespace";
        return Err(Status::forbidden(RESOURCE, SOURCES, message));
    }
    let present = namespace.as_ref().map(|namespace| Incarnation {
        uid: namespace.uid().unwrap_or_default(),
        created_ms: unix_ms(namespace.metadata.creation_timestamp.as_ref()),
    });
    Ok(Subject {
        name: name.to_owned(),
        labels: json!(namespace.unwrap_or_default().labels()),
        incarnation: present.clone().filter(|_| !is_administrator),
        present,
    })
}

/// Returns the kept data of a namespace, and that which is about to be kept. The flag is true if there is none of that.
fn read_kept(server: &Loopback, subject: &Subject) -> Result<(Vec<Source>, bool), Status> {
    let owner = (subject.name.as_str(), subject.incarnation.as_ref());
    let mut found = Vec::new();
    for stored in server.list(storage_key::PERSISTENT_VOLUMES)? {
        let stored = stored?;
        let bound = &stored["spec"]["claimRef"];
        if bound["namespace"] != subject.name || text(&bound["uid"]).is_empty() {
            continue;
        }
        let key = storage_key::namespaced(
            storage_key::PERSISTENT_VOLUME_CLAIMS,
            &subject.name,
            text(&bound["name"]),
        );
        if server
            .get(&key)?
            .is_none_or(|claim| claim["metadata"]["uid"] != bound["uid"])
        {
            let volume = PersistentVolume::from_json(stored.to_string().as_bytes()).map_err(Status::internal)?;
            let retained = kept::of_retained(&volume, owner);
            found.extend(retained.or_else(|| kept::of_releasing(&volume, owner, server.now_unix_ms())));
        }
    }
    let is_settled = found
        .iter()
        .all(|source| source.problem.is_none() || source.is_withheld);
    let is_ready = |name: &String| {
        let stored = server
            .storage()
            .get(&storage_key::cluster_scoped(storage_key::NODES, name));
        let node = stored
            .ok()
            .flatten()
            .and_then(|stored| Node::from_json(&stored.bytes).ok());
        node.is_some_and(|node| Peer::of(&node).is_ready)
    };
    for stored in server.list(&storage_key::resource(engenho_volume_api::GROUP, "deletedclaims"))? {
        let deleted = DeletedClaim::deserialize(&stored?).map_err(Status::internal)?;
        if let Some(mut source) = kept::of_deleted(&deleted, owner) {
            let nodes = &deleted.spec.nodes;
            let is_down = !nodes.is_empty() && !nodes.iter().any(is_ready);
            source.problem = is_down.then(|| "is on a node that is not ready".to_owned());
            found.push(source);
        }
    }
    Ok((found, is_settled))
}

/// Waits for the data of claims that have just been deleted, so that an older backup does not take its place. A
/// directory has no object for a moment, so two looks in a row must find nothing on its way.
async fn await_kept(server: &Loopback, subject: &Subject) -> Result<Vec<Source>, Status> {
    let start = Instant::now();
    let mut was_settled = false;
    loop {
        let (found, is_settled) = read_kept(server, subject)?;
        if is_settled && was_settled || start.elapsed() > RELEASE_DEADLINE {
            return Ok(found);
        }
        was_settled = is_settled;
        sleep(RELEASE_POLL).await;
    }
}

impl Queries {
    /// Returns the repositories that may have backups of a namespace.
    fn readings(&self, server: &Loopback, subject: &Subject) -> Result<Vec<Reading>, Status> {
        let order = |place, incarnation, repository| Order {
            place,
            scope: Scope::new(&self.cluster, &subject.name)
                .narrow(incarnation, repository)
                .beside(subject.present.clone()),
            file: None,
        };
        let mut readings = Vec::new();
        if let Some(schedule) = &self.config.schedule {
            let place = Place::Destination(schedule.repository.clone());
            readings.push((None, Ok(order(place, subject.incarnation.clone(), None))));
        }
        for stored in server.list(&storage_key::resource(GROUP, REPOSITORIES))? {
            let repository = Repository::parse(REPOSITORIES, stored?).map_err(Status::internal)?;
            let spec = &repository.spec;
            if subject.incarnation.is_some() && !json_selector::matches(&spec.namespace_selector, &subject.labels) {
                continue;
            }
            let secret = server.storage().get(&spec.secret_ref.key())?;
            let secret = secret.and_then(|stored| Secret::from_json(&stored.bytes).ok());
            let incarnation = subject
                .incarnation
                .clone()
                .filter(|_| !spec.allows_recreated(&subject.name));
            let name = repository.name().to_owned();
            let terms = Some((name.clone(), spec.allow_other_clusters));
            let access = dispatch::access(&repository, secret.as_ref()).map_err(|error| error.to_string());
            let order = access.map(|access| order(Place::Object(access), incarnation, terms));
            readings.push((Some(name), order));
        }
        Ok(readings)
    }

    async fn sources(&self, server: &Loopback, subject: &Subject, readings: Vec<Reading>) -> Result<Sources, Status> {
        let mut found = Sources {
            is_administrator: subject.incarnation.is_none(),
            ..Sources::default()
        };
        let lists = readings.into_iter().map(async |(name, order)| match order {
            Ok(order) => (name, Box::pin(self.list(order)).await),
            Err(reason) => (name, Err(anyhow::Error::msg(reason))),
        });
        let (lists, kept) = tokio::join!(join_all(Vec::from_iter(lists)), Box::pin(await_kept(server, subject)));
        found.sources = kept?;
        for (name, list) in lists {
            let title = name.map_or_else(
                || "the backup destination".to_owned(),
                |name| format!("the BackupRepository {name}"),
            );
            let mut problem = None;
            let read = list.and_then(|list| {
                records::read(&mut &list[..], &mut |record, _| {
                    match record {
                        Record::Source(source) => found.sources.push(*source),
                        Record::Unlabelled(id) => problem = Some(format!("its backup {id:.8} is damaged")),
                        _ => {}
                    }
                    Ok(())
                })
            });
            let problem = read.err().map(|error| api::shorten(&format!("{error:#}"))).or(problem);
            found
                .unreadable
                .extend(problem.map(|problem| format!("{title} cannot be read in full: {problem}")));
        }
        Ok(found)
    }

    async fn list(&self, order: Order) -> anyhow::Result<Vec<u8>> {
        let mut chunks = self.start(order, LIST_DEADLINE);
        let mut list = Vec::new();
        while let Some(chunk) = chunks.recv().await {
            list.extend_from_slice(&chunk);
            anyhow::ensure!(list.len() <= LIST_BYTES_MAX, "it has too many backups");
        }
        anyhow::ensure!(!list.is_empty(), "it does not respond");
        Ok(list)
    }

    /// Returns the output of a new child, which is killed at `limit` or when the receiver is dropped.
    fn start(&self, order: Order, limit: Duration) -> mpsc::Receiver<Bytes> {
        let (sender, chunks) = mpsc::channel(4);
        let runner = Arc::clone(&self.runner);
        let work = async move {
            if let Err(error) = Box::pin(pump(&runner, &order, limit, sender)).await {
                tracing::warn!(error = %format!("{error:#}"), "failed to read a backup repository for a restore");
            }
        };
        task::isolated("backup reader", work).spawn();
        chunks
    }
}

async fn pump(runner: &Runner, order: &Order, limit: Duration, sender: mpsc::Sender<Bytes>) -> anyhow::Result<()> {
    let mut launch = match &order.place {
        Place::Destination(config) => Launch::for_schedule(&Job::Read, config)?,
        Place::Object(access) => Launch::for_task(&Job::Read, access)?,
    };
    let mut child = runner.spawn(&mut launch)?;
    let mut stdin = child.stdin.take().context("the backup process has no input")?;
    let mut stdout = child.stdout.take().context("the backup process has no output")?;
    let copy = async {
        stdin.write_all(&crate::protocol::encode(order)?).await?;
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            if stdout.read_buf(&mut chunk).await? == 0 || sender.send_timeout(chunk.into(), STALL_MAX).await.is_err() {
                return anyhow::Ok(());
            }
        }
    };
    let result = tokio::select! {
        copied = timeout(limit, copy) => copied.context("it timed out").flatten(),
        () = sender.closed() => Ok(()),
    };
    drop(sender);
    runner.kill(child, &launch.location).await;
    result
}
