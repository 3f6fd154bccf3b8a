//! The replica's side: it translates its stored routes on request.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, OnceLock};

use engenho_apiserver::import::HOLD_KEY;
use engenho_member::api::LocalApi;
use engenho_routing::{StoredRoutes, StoredSetup};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use revoada::calls::{Callers, Json};
use revoada::{Member, mesh_call};
use revoada_core::{Class, MemberId};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};

use crate::hosts;

/// Asks a replica for its routes, with the ID of the caller's translation. They contain private keys.
#[derive(Serialize, Deserialize)]
pub(crate) struct GetStoredRoutes(pub u64);

mesh_call!(GetStoredRoutes as Json => Translation as Json, "traffic.stored", Callers::Control);

type SliceAmendment = Option<Arc<dyn Fn(&mut EndpointSlice) + Send + Sync>>;

/// One translation. A request is the `id` of the last one that the caller has.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Translation {
    pub id: u64,
    /// The store's revision.
    pub revision: u64,
    /// `None` if the caller has them.
    pub routes: Option<Arc<StoredRoutes>>,
}

struct Replica {
    local: Arc<LocalApi>,
    pod_cidr: String,
    is_hardened: bool,
    /// The corrections, and the last translation with them.
    last: Mutex<(watch::Receiver<SliceAmendment>, Translation)>,
}

/// The routes in this member's replica.
#[derive(Default)]
pub struct StoredSource(OnceLock<Replica>);

impl StoredSource {
    /// Offers the routes of `local`, whenever it has a replica. Only the first call has an effect.
    pub fn connect(
        &self,
        local: Arc<LocalApi>,
        pod_cidr: String,
        is_hardened: bool,
        slice_amendment: watch::Receiver<SliceAmendment>,
    ) {
        self.0.get_or_init(|| Replica {
            local,
            pod_cidr,
            is_hardened,
            last: Mutex::new((slice_amendment, Translation::default())),
        });
    }

    /// Answers a call from the mesh. Only control members get the routes, because they have private keys.
    pub(crate) async fn answer(
        &self,
        member: &Member,
        peer: MemberId,
        request: GetStoredRoutes,
    ) -> Result<Translation, String> {
        if member.membership_view().chain().class(&peer) != Some(Class::Control) {
            return Err("the caller is not a control member".to_owned());
        }
        let translation = self.translate(member, request.0).await;
        translation.ok_or_else(|| "this member has no routes to offer".to_owned())
    }

    /// Returns `None` without a replica, and during an import.
    pub(super) async fn translate(&self, member: &Member, known: u64) -> Option<Translation> {
        let replica = self.0.get()?;
        let api = replica.local.server()?;
        if api.storage().revision_of(HOLD_KEY).is_some() {
            return None;
        }
        let (amendments, last) = &mut *replica.last.lock().await;
        let revision = api.storage().client().store.revision();
        if last.routes.is_none() || last.revision != revision || amendments.has_changed().unwrap_or(false) {
            // A cancelled call must not leave an outdated translation behind.
            let before = last.routes.take();
            let mut setup = StoredSetup::new(api, replica.pod_cidr.clone());
            setup.hosts = hosts::list(member, &Default::default());
            setup.is_hardened = replica.is_hardened;
            setup.slice_amendment = amendments.borrow_and_update().clone();
            let routes = tokio::task::spawn_blocking(move || StoredRoutes::read(&setup)).await;
            let routes = routes.inspect_err(|error| tracing::error!(%error, "failed to translate the stored routes"));
            (last.revision, last.routes) = (revision, Some(Arc::new(routes.ok()?)));
            if last.routes != before {
                last.id = RandomState::new().hash_one(revision);
            }
        }
        let mut translation = last.clone();
        translation.routes.take_if(|_| translation.id == known);
        Some(translation)
    }
}
