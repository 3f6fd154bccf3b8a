//! The API server's part of a restore: the user's rights, the objects of recovery points, and the start of webhooks.

mod point;
mod waiver;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use engenho_apiserver::extension::{Extensions, Handler, Loopback, RequestInfo};
use engenho_apiserver::{Attributes, Body, Identity, Status, body};
use engenho_catalog::{Resource, Verb};
use engenho_points::Kit;
use futures_util::future::BoxFuture;
use http::{HeaderValue, Request, Response, header};

use crate::kinds::{Kind, Rights};
use crate::wire::{KINDS_PATH, POINT_PATH, Survey};

/// Returns the current kit, or `None` without the setting `backup`.
pub type KitSource = Arc<dyn Fn() -> BoxFuture<'static, anyhow::Result<Option<Kit>>> + Send + Sync>;

/// Adds the handler and the admission plugin. `scratch` is a directory of their own, for a point's encrypted snapshot.
pub fn install(extensions: &mut Extensions, kit: KitSource, scratch: PathBuf) {
    extensions
        .handlers
        .push(Arc::new(Reads(point::Points::new(kit, scratch))));
    extensions.admitters.push(Arc::new(waiver::Waiver));
}

struct Reads(point::Points);

#[async_trait::async_trait]
impl Handler for Reads {
    fn handles(&self, info: &RequestInfo) -> bool {
        info.verb == "get" && [KINDS_PATH, POINT_PATH].contains(&info.path.as_str())
    }

    async fn serve(
        &self,
        server: &Loopback,
        info: &RequestInfo,
        user: &Identity,
        _: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        engenho_history::refuse_node(user, &info.path)?;
        // The rights must be today's.
        let storage = server.storage();
        storage.linearize().await.map_err(|error| storage.read_status(&error))?;
        let asker = Asker {
            server,
            user,
            namespace: info.query.get("namespace"),
            name: info.query.get("name"),
        };
        let mut response = Response::new(match info.path.as_str() {
            KINDS_PATH => {
                let survey = asker.survey(info.query.get("kind")).await?;
                body::full(serde_json::to_vec(&survey).map_err(Status::internal)?)
            }
            _ => self.0.serve(&asker, info).await?,
        });
        let content_type = HeaderValue::from_static("application/json");
        response.headers_mut().insert(header::CONTENT_TYPE, content_type);
        Ok(response)
    }
}

/// A user who asks about a namespace, or about one object.
#[derive(Clone, Copy)]
struct Asker<'a> {
    server: &'a Loopback,
    user: &'a Identity,
    namespace: &'a str,
    name: &'a str,
}

impl Asker<'_> {
    /// Returns whether the user may use a verb on a resource. `read` stands for `get` with a name, and else for `list`.
    async fn may(&self, verb: &str, resource: &Resource) -> bool {
        let is_namespace = resource.group.is_empty() && resource.plural == "namespaces";
        let name = match verb {
            "create" => "",
            _ if is_namespace => self.namespace,
            _ => self.name,
        };
        let verb = match verb {
            "read" if name.is_empty() => "list",
            "read" => "get",
            verb => verb,
        };
        let is_scoped = resource.namespaced || is_namespace && verb != "create";
        let attributes = Attributes {
            identity: self.user.clone(),
            resource_request: true,
            verb: verb.to_owned(),
            group: resource.group.to_string(),
            version: resource.version.to_string(),
            resource: resource.plural.to_string(),
            namespace: if is_scoped { self.namespace } else { "" }.to_owned(),
            name: name.to_owned(),
            ..Attributes::default()
        };
        self.server.allows(&attributes).await
    }

    async fn survey(&self, word: &str) -> Result<Survey, Status> {
        let resource = match word {
            "" => String::new(),
            _ => engenho_timeline::kinds::resolve(self.server, word).await?.resource,
        };
        let catalog = self.server.catalog();
        let mut rights = BTreeMap::new();
        let mut kinds = Vec::new();
        for resource in catalog
            .resources()
            .filter(|it| it.is_stored() && it.verbs.contains(Verb::List))
        {
            let key = (resource.group.to_string(), resource.plural.to_string());
            let may = match rights.get(&key) {
                Some(may) => *may,
                None => Rights {
                    read: self.may("read", resource).await,
                    create: resource.verbs.contains(Verb::Create) && self.may("create", resource).await,
                    update: resource.verbs.contains(Verb::Update) && self.may("update", resource).await,
                    delete: resource.verbs.contains(Verb::Delete) && self.may("delete", resource).await,
                },
            };
            rights.insert(key, may);
            kinds.push(Kind {
                group: resource.group.to_string(),
                version: resource.version.to_string(),
                plural: resource.plural.to_string(),
                kind: resource.kind.to_string(),
                namespaced: resource.namespaced,
                has_status: resource.subresource("status").is_some(),
                is_custom: resource.is_custom(),
                may,
            });
        }
        Ok(Survey {
            resource,
            user: self.user.user.clone(),
            now_ms: self.server.now_unix_ms(),
            kubernetes_version: catalog.kubernetes_version().to_string(),
            kinds,
        })
    }
}
