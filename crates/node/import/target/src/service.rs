//! The API server's handler of the import API.

use std::sync::Arc;

use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::{Extensions, Handler, Loopback, RequestInfo};
use engenho_apiserver::{Body, Identity, Status, body};
use http::{Request, Response, header};
use serde_json::json;

use crate::bound_pods::BoundPods;
use crate::source_upgrades::SourceUpgrades;
use crate::state::{State, refusal};
use crate::transaction::{Transaction, linearize};
use crate::webhooks::{Waiver, named};
use crate::wire::{self, Begin, EndPass, Facts, Finish, Phase, Progress};
use crate::{batch, emptiness, marks, sweep};

/// Maximum length of the source's uid and URL.
const SOURCE_BYTES_MAX: usize = 512;

/// The properties of a cluster that its API server does not have.
#[derive(Debug, Clone)]
pub struct Cluster {
    /// The cluster ID.
    pub id: String,
    /// The pod ranges, comma-separated.
    pub pod_cidr: String,
}

/// Adds the import API to an API server. Call it before adding the handler of the other paths under `/engenho`.
pub fn install(extensions: &mut Extensions, cluster: Box<dyn Fn() -> Cluster + Send + Sync>) {
    extensions.handlers.push(Arc::new(Service(cluster)));
    extensions.admitters.push(Arc::new(Waiver));
    extensions.admitters.push(Arc::new(BoundPods));
    extensions.admitters.push(Arc::new(SourceUpgrades));
}

struct Service(Box<dyn Fn() -> Cluster + Send + Sync>);

#[async_trait::async_trait]
impl Handler for Service {
    fn handles(&self, info: &RequestInfo) -> bool {
        info.path.starts_with(wire::PATH)
    }

    async fn serve(
        &self,
        server: &Loopback,
        info: &RequestInfo,
        user: &Identity,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        // An import writes any object without admission.
        if !server.is_administrator(user).await {
            let reason = "an import needs all rights";
            return Err(Status::forbidden_path(&user.user, &info.verb, &info.path, reason));
        }
        let sent = body::read(request.into_body(), wire::BATCH_BYTES_MAX).await;
        let sent = sent.map_err(|error| Status::bad_request(error.to_string()))?;
        linearize(server).await?;
        let store = &server.storage().client().store;
        let call = Call {
            server,
            cluster: self.0(),
            user: &user.user,
        };
        let reply = match (&*info.verb, &info.path[wire::PATH.len()..]) {
            ("get", "") => json!(call.facts(State::read(store)?)?),
            ("post", wire::BEGIN) => json!(call.begin(State::read(store)?, decode(&sent)?).await?),
            ("post", wire::OBJECTS) => {
                let state = State::require(store)?;
                state.check_pass(decode(info.query.get("pass").as_bytes())?)?;
                json!(batch::write(server, &state, &sent).await?)
            }
            ("post", wire::END_PASS) => json!(call.end_pass(State::require(store)?, decode(&sent)?).await?),
            ("post", wire::FINISH) => json!(call.finish(State::require(store)?, decode(&sent)?).await?),
            _ => return Err(Status::no_such_resource()),
        };
        let response = Response::builder().header(header::CONTENT_TYPE, "application/json");
        response.body(body::full(reply.to_string())).map_err(Status::internal)
    }
}

fn decode<T: serde::de::DeserializeOwned>(sent: &[u8]) -> Result<T, Status> {
    serde_json::from_slice(sent).map_err(|error| Status::bad_request(format!("invalid import request: {error}")))
}

/// One request of an administrator.
struct Call<'a> {
    server: &'a Loopback,
    cluster: Cluster,
    user: &'a str,
}

impl Call<'_> {
    fn facts(&self, state: Option<State>) -> Result<Facts, Status> {
        let options = self.server.options();
        let ranges = |list: &str| {
            list.split_terminator(',')
                .map(|range| range.trim().to_owned())
                .collect()
        };
        Ok(Facts {
            cluster: self.cluster.id.clone(),
            version: options.features.version().to_string(),
            service_cidrs: ranges(&options.service_cidr),
            pod_cidrs: ranges(&self.cluster.pod_cidr),
            node_ports: options.node_ports.clone().into_inner(),
            domain: options.cluster_domain.clone(),
            nodes: self.server.list(storage_key::NODES)?.collect::<Result<_, _>>()?,
            free_bytes: batch::free_bytes(self.server),
            obstacle: self.obstacle(state.as_ref())?,
            import: state.map(|state| state.progress),
        })
    }

    fn obstacle(&self, state: Option<&State>) -> Result<Option<String>, Status> {
        if let Some(state) = state {
            return Ok((state.progress.phase > Phase::Copied).then(|| state.finished()));
        }
        let occupants = emptiness::occupants(self.server)?;
        if occupants.count > 0 {
            return Ok(Some(format!(
                "this cluster is not empty, because it has {occupants}: use a new cluster, without add-on manifests"
            )));
        }
        Ok(None)
    }

    async fn begin(&self, state: Option<State>, request: Begin) -> Result<Progress, Status> {
        let Begin {
            source,
            server,
            objects,
            bytes,
        } = request;
        if [&source, &server]
            .iter()
            .any(|text| !(1..=SOURCE_BYTES_MAX).contains(&text.len()))
        {
            return Err(Status::bad_request(format!(
                "the source's uid and URL must have 1 to {SOURCE_BYTES_MAX} bytes"
            )));
        }
        if let Some(obstacle) = self.obstacle(state.as_ref())? {
            return Err(refusal(obstacle));
        }
        match &state {
            Some(state) if state.progress.source != source => {
                return Err(refusal(format!(
                    "this cluster holds an unfinished import from another cluster, {}: use that source, or import into a new cluster",
                    state.progress.server
                )));
            }
            Some(_) => {}
            None => {
                let own = self.server.get(storage_key::KUBE_SYSTEM)?;
                if own.is_some_and(|own| own["metadata"]["uid"] == source) {
                    return Err(refusal(
                        "the source is this cluster itself: check the kubeconfig given with --from",
                    ));
                }
                batch::check_room(
                    self.server,
                    bytes.saturating_add(objects.saturating_mul(marks::OVERHEAD_BYTES)),
                )?;
            }
        }
        let mut state = state.unwrap_or_default();
        state.swept.clear();
        state.progress = Progress {
            phase: state.progress.phase.min(Phase::Copying),
            pass: state.progress.pass + 1,
            source,
            server,
            ..Progress::default()
        };
        Transaction::new(self.server, &state, None).commit_with(&state).await?;
        let progress = state.progress;
        tracing::info!(
            user = self.user,
            source = progress.server,
            pass = progress.pass,
            "began a pass of an import"
        );
        Ok(progress)
    }

    async fn end_pass(&self, mut state: State, request: EndPass) -> Result<Progress, Status> {
        state.check_pass(request.pass)?;
        if state.progress.phase == Phase::Copied {
            return Ok(state.progress);
        }
        sweep::step(self.server, &mut state, &request).await?;
        let progress = state.progress;
        if progress.phase == Phase::Copied {
            tracing::info!(
                user = self.user,
                pass = progress.pass,
                objects = progress.objects,
                removed = progress.removed.count,
                rejected = progress.rejected.count,
                "completed a pass of an import"
            );
        }
        Ok(progress)
    }

    async fn finish(&self, mut state: State, request: Finish) -> Result<Progress, Status> {
        let Finish {
            force,
            without_webhooks,
        } = request;
        for name in &without_webhooks {
            state.without_webhooks.extend(named::find(self.server, name)?);
        }
        if state.without_webhooks.len() > named::WORKLOADS_MAX {
            let most = named::WORKLOADS_MAX;
            return Err(refusal(format!(
                "at most {most} workloads can start without their webhooks"
            )));
        }
        let rejected = &state.progress.rejected;
        let gap = match state.progress.phase {
            Phase::Stopping | Phase::Copying => Some("the latest pass of the import is not complete".to_owned()),
            Phase::Copied => (rejected.count > 0).then(|| format!("the import could not store {rejected}")),
            Phase::Finishing | Phase::Starting if !without_webhooks.is_empty() => None,
            Phase::Finishing | Phase::Starting | Phase::Finished => return Ok(state.progress),
        };
        if let Some(gap) = gap.filter(|_| !force) {
            return Err(refusal(format!(
                "{gap}: run `engenho import --from KUBECONFIG` again, or add --force to start with the objects that are here"
            )));
        }
        state.progress.phase = state.progress.phase.max(Phase::Finishing);
        Transaction::new(self.server, &state, None).commit_with(&state).await?;
        tracing::info!(
            user = self.user,
            force,
            without_webhooks = without_webhooks.join(","),
            "finishing an import"
        );
        Ok(state.progress)
    }
}
