//! The resource `tasks`, through which a member gets its task, and reports the outcome.
//!
//! It is open only while an object's status names the member. Only a control member gets the repository's credentials,
//! for its own task or as the relay of another's.

use std::collections::BTreeMap;

use async_trait::async_trait;
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::{Handler, Loopback, RequestInfo};
use engenho_apiserver::status::GroupResource;
use engenho_apiserver::{Body, Identity, Status, body};
use engenho_client::Kind as _;
use http::{Method, Request, Response, header};
use k8s_openapi::api::core::v1::Secret;
use serde::Deserialize;
use serde_json::{Value, json};

use super::objects::{self, BACKUPS, Backup, Phase, REPOSITORIES, Repository, Task};
use super::{CONTROLLER, GROUP, GetsCredentials};
use crate::task::{Access, Assignment, Outcome, Reply, S3_KEYS, Work};

const TASKS: GroupResource<'static> = GroupResource {
    group: GROUP,
    resource: "tasks",
};
const OUTCOME_BYTES_MAX: usize = 256 << 10;
const PASSPHRASE: &str = "passphrase";

pub(super) struct Dispatch(pub GetsCredentials);

#[async_trait]
impl Handler for Dispatch {
    fn handles(&self, info: &RequestInfo) -> bool {
        info.resource_request && (&*info.group, &*info.resource) == (TASKS.group, TASKS.resource)
    }

    async fn serve(
        &self,
        server: &Loopback,
        info: &RequestInfo,
        user: &Identity,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let missing = || Status::not_found(TASKS, &info.name);
        let node = engenho_authz::node_name(user);
        let is_relay = user.user == CONTROLLER.0 && user.in_group(CONTROLLER.1) && info.verb == "get";
        if node.is_none() && !is_relay {
            return Err(Status::forbidden(TASKS, &info.name, "only a node has tasks"));
        }
        let (plural, namespace, name, id) = objects::parse_task_name(&info.name).ok_or_else(missing)?;
        let storage = server.storage();
        storage.linearize().await.map_err(|error| storage.read_status(&error))?;
        let stored = storage
            .get(&objects::storage_key(plural, namespace, name))?
            .ok_or_else(missing)?;
        let mut object: Value = serde_json::from_slice(&stored.bytes).map_err(Status::internal)?;
        let task = Task::deserialize(&object["status"]["task"]).ok();
        let task = task
            .filter(|task| task.id == id && (is_relay || node == Some(task.node.as_str())) && task.outcome.is_none());
        let task = task.ok_or_else(missing)?;
        let reply = match info.verb.as_str() {
            "get" if is_relay || (self.0)(&task.node) => json!(assignment(server, task)?),
            "get" => match assignment(server, task)? {
                Reply::Assigned(assignment) => json!(Reply::Relayed(Box::new(assignment.work))),
                other => json!(other),
            },
            "update" => {
                let sent = body::read(request.into_body(), OUTCOME_BYTES_MAX).await;
                let sent = sent.map_err(|error| Status::bad_request(error.to_string()))?;
                let outcome: Outcome =
                    serde_json::from_slice(&sent).map_err(|error| Status::bad_request(error.to_string()))?;
                object["status"]["task"] = json!(Task {
                    outcome: Some(outcome),
                    ..task
                });
                let path = format!("{}/{name}/status", objects::collection(plural, namespace));
                let (code, reply) = Box::pin(server.request(CONTROLLER, Method::PUT, &path, &object)).await?;
                if code != 200 {
                    return Err(Status::unavailable(reply["message"].as_str().unwrap_or_default()));
                }
                json!({})
            }
            verb => return Err(Status::method_not_supported(TASKS, verb)),
        };
        let response = Response::builder().header(header::CONTENT_TYPE, "application/json");
        response.body(body::full(reply.to_string())).map_err(Status::internal)
    }
}

fn assignment(server: &Loopback, mut task: Task) -> Result<Reply, Status> {
    if task.repository.is_empty() && matches!(task.work, Work::Restore { .. }) {
        return Ok(Reply::Assigned(Box::new(Assignment {
            node: task.node,
            access: Access::default(),
            work: task.work,
        })));
    }
    let Some(stored) = server.get(&objects::storage_key(REPOSITORIES, "", &task.repository))? else {
        let reason = format!("the BackupRepository {} was deleted", task.repository);
        return Ok(Reply::Impossible(reason));
    };
    let repository = Repository::parse(REPOSITORIES, stored).map_err(Status::internal)?;
    if let Work::Check { scope, .. } = &mut task.work {
        let backups = server.list(&storage_key::resource(GROUP, BACKUPS))?;
        for backup in backups.filter_map(|stored| Backup::parse(BACKUPS, stored.ok()?).ok()) {
            let status = backup.status.own;
            if status.repository_id == repository.status.own.id
                && matches!(status.phase, Phase::Completed | Phase::Damaged)
            {
                scope.known.push(status.snapshot_id);
            }
        }
    }
    let secret = server.storage().get(&repository.spec.secret_ref.key())?;
    let secret = secret.map(|stored| Secret::from_json(&stored.bytes));
    let secret = secret.transpose().map_err(Status::internal)?;
    Ok(match access(&repository, secret.as_ref()) {
        Ok(access) => Reply::Assigned(Box::new(Assignment {
            node: task.node,
            access,
            work: task.work,
        })),
        Err(error) => Reply::Impossible(error.to_string()),
    })
}

/// The fault of the Secret of the named BackupRepository.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum InvalidSecret {
    #[error("the Secret of the BackupRepository {0} is missing: create it")]
    Missing(String),
    #[error("the Secret of the BackupRepository {0} has references: use plain values")]
    HasReferences(String),
    #[error("the Secret of the BackupRepository {0} has no text in the key {1}: add it")]
    LacksKey(String, &'static str),
}

/// Returns a repository's address and credentials, or what its Secret lacks.
pub(super) fn access(repository: &Repository, secret: Option<&Secret>) -> Result<Access, InvalidSecret> {
    let spec = &repository.spec;
    let name = repository.name();
    let secret = secret.ok_or_else(|| InvalidSecret::Missing(name.to_owned()))?;
    let annotation = engenho_apimachinery::secret_references::ANNOTATION;
    if secret
        .metadata
        .annotations
        .as_ref()
        .and_then(|all| all.get(annotation))
        .is_some_and(|value| value == "true")
    {
        return Err(InvalidSecret::HasReferences(name.to_owned()));
    }
    let value = |key: &str| {
        let bytes = secret.data.as_ref()?.get(key)?;
        let text = str::from_utf8(&bytes.0).ok()?.trim();
        (!text.is_empty() && !text.contains('\0')).then(|| text.to_owned())
    };
    let required = |key: &'static str| value(key).ok_or_else(|| InvalidSecret::LacksKey(name.to_owned(), key));
    let mut environment = BTreeMap::new();
    if spec.location.starts_with("s3://") {
        let [id, key, token] = S3_KEYS;
        environment.insert(id.to_owned(), required(id)?);
        environment.insert(key.to_owned(), required(key)?);
        environment.extend(value(token).map(|value| (token.to_owned(), value)));
    }
    let id = if spec.id.is_empty() {
        &repository.status.own.id
    } else {
        &spec.id
    };
    Ok(Access {
        location: spec.location.clone(),
        id: id.clone(),
        endpoint: spec.s3.endpoint.clone(),
        region: spec.s3.region.clone(),
        ca_bundle: spec.s3.ca_bundle.clone(),
        passphrase: required(PASSPHRASE)?,
        environment,
    })
}
