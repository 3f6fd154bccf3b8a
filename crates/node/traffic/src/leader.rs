//! Starts the controllers of routing and caixa on the leader, and answers the members' polls.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engenho_control::Extension;
use engenho_routing::{Feed, MemberReport, MemberReports, Options, Poll, Reply};
use revoada::calls::{CallTable, Callers, Empty, Json};
use revoada::{Member, mesh_call};
use revoada_core::{Class, MemberId};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::stored::GetStoredRoutes;
use crate::{StoredSource, hosts};

/// A member's poll of the leader.
#[derive(Serialize, Deserialize)]
pub(crate) struct PollLeader(pub Poll);

mesh_call!(PollLeader as Json => Reply as Json, "traffic.poll", Callers::All);

/// A member's report to the leader.
#[derive(Serialize, Deserialize)]
pub(crate) struct SendReport(pub MemberReport);

mesh_call!(SendReport as Json => () as Empty, "traffic.report", Callers::All);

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

    /// Adds the handlers of the members' polls and reports, and of their requests for the stored routes.
    pub fn register_calls(self: &Arc<Self>, table: &mut CallTable) {
        table.add(self, |leader, incoming, request: PollLeader| async move {
            leader.poll(&incoming.member, incoming.peer, request.0).await
        });
        table.add(self, |leader, incoming, request: SendReport| async move {
            leader.accept_report(&incoming.member, incoming.peer, request.0);
            Ok(())
        });
        table.add(self, |leader, incoming, request: GetStoredRoutes| async move {
            leader.stored.answer(&incoming.member, incoming.peer, request).await
        });
    }

    /// Stores a member's report, and forgets those of former members.
    pub(crate) fn accept_report(&self, member: &Member, peer: MemberId, mut sent: MemberReport) {
        let view = member.membership_view();
        let admitted = view.chain().admitted();
        let Some(sender) = admitted.get(&peer) else {
            return;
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
