//! Keeps the rules of network policies as the cluster says, and tells pods when theirs are in force.

use std::net::IpAddr;
use std::sync::Arc;

use engenho_sync::run_blocking;
use kube::runtime::watcher::Config;
use tokio::sync::mpsc::{Receiver, Sender};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::state::{Change, Policies};
use crate::figures::Shared;
use crate::keeper::Keeper;
use crate::ledger::Owner;
use crate::turns::{Turn, Turns};
use crate::watch::follow;

/// Only these pods have an address that policies are about.
const PODS: &str = "spec.hostNetwork=false,status.phase!=Succeeded,status.phase!=Failed";

/// What there is to look at.
#[derive(Debug)]
pub enum Message {
    Change(Change),
    Waiting(Waiting),
}

/// A pod of this node whose containers wait until its policies are in force.
#[derive(Debug)]
pub struct Waiting {
    /// `namespace/name`
    pub pod: Owner,
    /// Those that it has just got.
    pub addresses: Vec<IpAddr>,
    pub done: oneshot::Sender<()>,
}

/// What is known of policies, and the table with their rules.
pub struct Worker {
    policies: Policies,
    keeper: Keeper,
    waiting: Vec<Waiting>,
    figures: Arc<Shared>,
}

/// Follows pods and namespaces as long as there are policies.
pub struct Follower {
    pub client: kube::Client,
    pub node: String,
    pub messages: Sender<Message>,
    running: Option<(u32, [AbortOnDropHandle<()>; 2])>,
}

/// Runs until `stop`. Rules stay.
pub async fn run(mut worker: Worker, mut messages: Receiver<Message>, mut follower: Follower, stop: CancellationToken) {
    let mut turns = Turns::new(worker.keeper.check_in());
    while let Some(turn) = turns.next(&mut messages, &stop).await {
        let checked = matches!(turn, Turn::Check);
        let work = move || {
            worker.work(turn);
            worker
        };
        let Some(back) = run_blocking(work).await else { return };
        worker = back;
        follower.follow(worker.policies.follows());
        turns.check_in(worker.keeper.check_in(), checked);
    }
}

impl Follower {
    /// Follows nothing yet.
    pub fn new(client: kube::Client, node: String, messages: Sender<Message>) -> Self {
        Self {
            client,
            node,
            messages,
            running: None,
        }
    }

    fn follow(&mut self, time: Option<u32>) {
        if self.running.as_ref().map(|(time, _)| *time) == time {
            return;
        }
        self.running = time.map(|time| {
            let (client, node, messages) = (self.client.clone(), self.node.clone(), self.messages.clone());
            let wrap = move |update| Message::Change(Change::Pod(time, update));
            let pods = follow(client, Config::default().fields(PODS), node, wrap, messages);
            let (client, node, messages) = (self.client.clone(), self.node.clone(), self.messages.clone());
            let wrap = move |update| Message::Change(Change::Namespace(time, update));
            let namespaces = follow(client, Config::default(), node, wrap, messages);
            let handles = [tokio::spawn(Box::pin(pods)), tokio::spawn(Box::pin(namespaces))];
            (time, handles.map(AbortOnDropHandle::new))
        });
    }
}

impl Worker {
    /// Nothing is known yet.
    pub fn new(keeper: Keeper, figures: Arc<Shared>) -> Self {
        Self {
            policies: Policies::default(),
            keeper,
            waiting: Vec::new(),
            figures,
        }
    }

    /// Blocks for the kernel's work.
    fn work(&mut self, turn: Turn<Message>) {
        let check = matches!(turn, Turn::Check);
        if check {
            self.policies.check();
        }
        if let Turn::Changes(messages) = turn {
            for message in messages {
                let change = match message {
                    Message::Change(change) => change,
                    Message::Waiting(waiting) => {
                        let told = Change::Told(waiting.pod.clone(), waiting.addresses.clone());
                        self.waiting.push(waiting);
                        told
                    }
                };
                self.policies.apply(change, &mut self.keeper.ledger);
            }
        }
        // Who has given up needs no answer.
        self.waiting.retain(|waiting| !waiting.done.is_closed());
        if self.policies.is_complete() {
            self.policies.claim(&mut self.keeper.ledger);
            let done = self.keeper.keep(check);
            let table = self.keeper.figures;
            self.figures.change(|figures| {
                figures.policy_table = table;
                (figures.policies, figures.isolated_pods) = self.policies.len();
            });
            if !done {
                return;
            }
        }
        let policies = &self.policies;
        let settled = |waiting: &mut Waiting| policies.is_settled(&waiting.pod);
        for waiting in self.waiting.extract_if(.., settled) {
            // It may have given up just now.
            let _ = waiting.done.send(());
        }
    }
}
