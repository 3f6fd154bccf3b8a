//! Starts the controllers of routing and caixa on the leader, and answers the members' polls.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engenho_control::Extension;
use engenho_routing::{Feed, MemberReport, MemberReports, Options, Poll, Reply};
use revoada::Member;
use revoada_core::{Class, MemberId};
use tokio::sync::watch;

use crate::{StoredSource, hosts};

/// The mesh call with which a member polls the leader.
pub const METHOD_POLL: &str = "traffic.poll";
/// The mesh call with which a member sends its [`MemberReport`] to the leader.
pub const METHOD_REPORT: &str = "traffic.report";

/// Longest time for which a poll waits for a change.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(30);
/// Time for which a poll waits for a new leader's controllers.
pub(crate) const START_WAIT: Duration = Duration::from_secs(2);

/// The feed of this member, while it leads.
#[derive(Default)]
pub struct Leader {
    feed: watch::Sender<Option<Arc<Feed>>>,
    /// The reports outlast a term, because members repeat them only now and then.
    reports: watch::Sender<MemberReports>,
    stored: StoredSource,
}

impl Leader {
    /// Returns the source of routes for the time when no member leads.
    pub fn stored(&self) -> &StoredSource {
        &self.stored
    }

    /// Returns the hook that adds the controllers at the start of each term.
    ///
    /// `is_hardened` selects the defaults of `--profile hardened`.
    pub fn extension(
        self: &Arc<Self>,
        member: Member,
        gateway: bool,
        load_balancer: bool,
        is_hardened: bool,
    ) -> Extension {
        self.controllers(member, Options { gateway, load_balancer }, true, is_hardened)
    }

    /// Like [`Self::extension`], but only for the API's virtual IP. Routes, Services and caixa objects are left alone.
    pub fn api_vip_extension(self: &Arc<Self>, member: Member) -> Extension {
        let (gateway, load_balancer) = (false, false);
        self.controllers(member, Options { gateway, load_balancer }, false, false)
    }

    fn controllers(
        self: &Arc<Self>,
        member: Member,
        options: Options,
        has_caixa: bool,
        is_hardened: bool,
    ) -> Extension {
        let leader = Arc::clone(self);
        Extension(Some(Arc::new(move |manager| {
            let (leader, member) = (Arc::clone(&leader), member.clone());
            let (known, receiver) = watch::channel(hosts::list(&member, &Default::default()));
            let feed = engenho_routing::add(manager, receiver, leader.reports.subscribe(), options, is_hardened);
            let (nodes, contracts) = (watch::Sender::new(hosts::nodes(&member)), Arc::clone(&feed));
            if has_caixa {
                engenho_caixa::add(
                    manager,
                    nodes.subscribe(),
                    Box::new(move |entries| contracts.set_contracts(entries)),
                );
            } else {
                contracts.set_contracts(&Default::default());
            }
            leader.feed.send_replace(Some(Arc::clone(&feed)));
            manager.add_task("traffic host tracker", |stop| async move {
                stop.run_until_cancelled(hosts::follow(member, known, nodes)).await;
                leader
                    .feed
                    .send_if_modified(|current| current.take_if(|current| Arc::ptr_eq(current, &feed)).is_some());
            });
        })))
    }

    /// Answers a poll from the mesh.
    pub async fn answer(&self, member: &Member, peer: MemberId, payload: &[u8]) -> Result<Vec<u8>, String> {
        let poll = serde_json::from_slice(payload).map_err(|error| error.to_string())?;
        serde_json::to_vec(&self.poll(member, peer, poll).await?).map_err(|error| error.to_string())
    }

    /// Stores a member's report, and forgets those of former members.
    pub fn accept_report(&self, member: &Member, peer: MemberId, payload: &[u8]) -> serde_json::Result<()> {
        let mut sent: MemberReport = serde_json::from_slice(payload)?;
        let view = member.membership_view();
        let admitted = view.chain().admitted();
        let Some(sender) = admitted.get(&peer) else {
            return Ok(());
        };
        if view.chain().class(&peer) != Some(Class::Control) {
            sent.faults.clear();
        }
        let report = MemberReport::new(sent.addresses, sent.faults);
        self.reports.send_if_modified(|reports| {
            let differs = reports.get(&sender.name) != Some(&report);
            if differs {
                let names = BTreeSet::from_iter(admitted.values().map(|known| &known.name));
                reports.retain(|name, _| names.contains(name));
                reports.insert(sender.name.clone(), report);
            }
            differs
        });
        Ok(())
    }

    /// Only control members get the gateway's configuration, because it has private keys.
    pub(crate) async fn poll(&self, member: &Member, peer: MemberId, mut poll: Poll) -> Result<Reply, String> {
        let view = member.membership_view();
        let name = view
            .chain()
            .member(&peer)
            .ok_or("the caller is not a member")?
            .name
            .clone();
        poll.wants_config &= view.chain().class(&peer) == Some(Class::Control);
        let mut feeds = self.feed.subscribe();
        let started = async { feeds.wait_for(Option::is_some).await.ok()?.clone() };
        let feed = tokio::time::timeout(START_WAIT, started)
            .await
            .ok()
            .flatten()
            .ok_or("this member is not the leader")?;
        tokio::select! {
            () = feed.changed(&name, &poll) => {}
            () = tokio::time::sleep(if poll.wait { WAIT_MAX } else { START_WAIT }) => {}
            _ = feeds.changed() => return Err("this member is no longer the leader".to_owned()),
        }
        let is_control = member.membership_view().chain().class(&peer) == Some(Class::Control);
        poll.wants_config &= is_control;
        let reply = feed
            .reply(&name, &poll)
            .filter(|_| member.watch_leadership().borrow().is_some());
        reply.ok_or_else(|| "the leader's controllers are not ready".to_owned())
    }
}
