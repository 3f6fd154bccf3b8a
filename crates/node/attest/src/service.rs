//! A member's attestation service. It supplies the API extensions and controllers, and answers questions itself or
//! through the leader.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_apiserver::ApiServer;
use engenho_apiserver::extension::{Extensions, Loopback};
use engenho_controller_runtime::Manager;
use engenho_kensa::{MemberFacts, Report};
use engenho_member::api::{LocalApi, member_name};
use engenho_sekiban::ImageAccess;
use engenho_tameshi::{Attachments, ReceiptProof};
use foundation::finding::Finding;
use futures_util::future::BoxFuture;
use revoada::calls::{CallTable, Callers, Deferred, Json, Raw};
use revoada::{Member, mesh_call};
use revoada_core::MemberId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::extensions::ChainKinds;
use crate::receipts::{self, Batches};
use crate::{members, witnesses};

const SHORT: Duration = Duration::from_secs(3);
const LONG: Duration = Duration::from_secs(45);

#[derive(Serialize, Deserialize)]
enum Question {
    Facts,
    Scan,
    Cosigned,
    Receipts(String),
}

// The answer is JSON, whose type depends on the question.
mesh_call!(Question as Json => Vec<u8> as Raw, "attest", Callers::Control);

/// The attestation service of one member.
pub struct Attestation {
    member: Member,
    local: OnceLock<Weak<LocalApi>>,
    own_facts: OnceLock<Box<dyn Fn() -> MemberFacts + Send + Sync>>,
    sealing: Arc<tokio::sync::Mutex<()>>,
}

impl Attestation {
    /// Creates the service. It answers questions once it is [connected](Self::connect).
    pub fn new(member: Member) -> Arc<Self> {
        Arc::new(Self {
            member,
            local: OnceLock::new(),
            own_facts: OnceLock::new(),
            sealing: Arc::default(),
        })
    }

    /// Supplies the local API server and the source of this member's compliance facts. Only the first call counts.
    pub fn connect(&self, local: &Arc<LocalApi>, own_facts: Box<dyn Fn() -> MemberFacts + Send + Sync>) {
        self.local.get_or_init(|| Arc::downgrade(local));
        self.own_facts.get_or_init(|| own_facts);
    }

    /// Returns engenho's own kinds, with their admission plugins.
    pub fn extensions(&self, images: Arc<dyn ImageAccess>) -> Extensions {
        let chain = ChainKinds {
            kinds: include_str!("kinds.yaml"),
            admitter: Arc::new(witnesses::WitnessValidation),
            derived: Arc::new(members::ClusterObjects(self.member.clone())),
        };
        crate::extensions::all(&self.member, images, chain)
    }

    /// Adds the controllers of those kinds for one term.
    pub fn add_controllers(&self, manager: &mut Manager) {
        let (context, member) = (manager.context().clone(), self.member.clone());
        let client = context.privileged_client("revoada").client().clone();
        let ((heights, height), mut views) = (watch::channel(0), member.watch_membership_view());
        manager.add_task("chain height watch", |stop| async move {
            while let Some(Ok(())) = stop.run_until_cancelled(views.changed()).await {
                let now = views.borrow().chain().height();
                heights.send_if_modified(|height| std::mem::replace(height, now) != now);
            }
        });
        members::add_controller(manager, member.clone(), client.clone(), height.clone());
        manager.add_reconciler(witnesses::Publisher::new(member, client, height));
        receipts::add_controllers(
            manager,
            self.batches(ApiServer::of(&context.deps.api).loopback(), context.deps.term),
        );
        engenho_cofre::add(manager);
    }

    fn batches(&self, server: Loopback, term: u64) -> Batches {
        Batches {
            member: self.member.clone(),
            server,
            term,
            sealing: Arc::clone(&self.sealing),
        }
    }

    fn server(&self) -> Result<Loopback> {
        let server = self.local.get().and_then(|local| local.upgrade()?.server());
        Ok(server
            .context("the member has no replica at the moment: try again")?
            .loopback())
    }

    fn leader(&self) -> Result<MemberId> {
        self.member
            .status()
            .leader
            .context("no leader is known: check `engenho status`")
    }

    /// Returns an alarm for each outside witness that knows another history. A member without a replica has none.
    pub fn findings(&self) -> Vec<Finding> {
        self.server()
            .map(|server| witnesses::alarms(&server))
            .unwrap_or_default()
    }

    /// Runs a compliance scan.
    pub fn scan(&self) -> BoxFuture<'_, Result<Report>> {
        Box::pin(async { self.ask(self.leader()?, Question::Scan, LONG).await })
    }

    /// Returns the attachments of an export, with the receipts that `receipts` selects.
    pub fn attachments(&self, receipts: Option<String>) -> BoxFuture<'_, Result<Attachments>> {
        Box::pin(async {
            let receipts = match receipts {
                Some(wanted) => self.sealed_receipts(wanted).await?,
                None => Vec::new(),
            };
            let replica = if self.server().is_ok() {
                self.member.id()
            } else {
                self.leader().unwrap_or(self.member.id())
            };
            // The chain must be exportable on any member and without a quorum. A verifier that needs cosignatures says so.
            let cosigned = self
                .ask(replica, Question::Cosigned, 2 * SHORT)
                .await
                .unwrap_or_default();
            let fork = self.member.watch_fork().borrow().as_deref().cloned();
            Ok(Attachments {
                cosigned,
                receipts,
                fork,
            })
        })
    }

    async fn sealed_receipts(&self, wanted: String) -> Result<Vec<ReceiptProof>> {
        let proofs: Vec<ReceiptProof> = self
            .ask(self.leader()?, Question::Receipts(wanted.clone()), LONG)
            .await?;
        receipts::wait_for_seal(&self.member, &proofs, &wanted).await?;
        Ok(proofs)
    }

    async fn ask<T: DeserializeOwned>(&self, member: MemberId, question: Question, deadline: Duration) -> Result<T> {
        let answer = match member == self.member.id() {
            true => self.answer(question).await?,
            false => self.member.request(member, &question, deadline).await?,
        };
        Ok(serde_json::from_slice(&answer)?)
    }

    /// Adds the handler of other members' questions.
    pub fn register_calls(table: &mut CallTable, service: &Deferred<Self>) {
        table.add_deferred(service, |service, _, question: Question| async move {
            service.answer(question).await.map_err(|error| format!("{error:#}"))
        });
    }

    fn answer(&self, question: Question) -> BoxFuture<'_, Result<Vec<u8>>> {
        Box::pin(async move {
            Ok(match question {
                Question::Facts => serde_json::to_vec(&self.own_facts.get().context("the member is still starting")?()),
                Question::Scan => {
                    let name = |id: MemberId| member_name(&self.member, &id);
                    let facts = |id| self.ask(id, Question::Facts, SHORT);
                    serde_json::to_vec(&crate::compliance::scan(&self.member, &self.server()?, name, facts).await?)
                }
                Question::Cosigned => serde_json::to_vec(&witnesses::cosigned(&self.member, || self.server()).await?),
                Question::Receipts(wanted) => {
                    let term = self
                        .member
                        .watch_leadership()
                        .borrow()
                        .context("the leader has changed: try again")?;
                    serde_json::to_vec(&self.batches(self.server()?, term).proofs(&wanted).await?)
                }
            }?)
        })
    }
}
