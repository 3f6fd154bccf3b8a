//! The open sessions of a relay, each with its child process.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, ChildStdin, ChildStdout};
use tokio::time::{Instant, timeout};

use super::child::Order;
use super::plan::Permit;
use super::{IDLE_MAX, Opened, parse, receive_frame, send_frame};
use crate::ClaimName;
use crate::fault::Fault;
use crate::job::{Launch, Runner};
use crate::share::Room;

/// Number of child processes, each of which loads a repository's index.
const CHILDREN_MAX: usize = 6;
/// A node has one for its schedule, one for its task, and one for a command or a check.
const CHILDREN_PER_NODE_MAX: usize = 3;
/// Time for a child to end after its session. It may be pruning a refused backup.
const CLOSE_DEADLINE: Duration = Duration::from_secs(15 * 60);
const ENDED: &str = "the relay process ended: check the control member's log and free memory";

/// A place for one child process. It has the name of the node.
pub(super) type Slot = Arc<String>;

struct Process {
    child: Child,
    input: ChildStdin,
    output: ChildStdout,
}

struct Session {
    node: Slot,
    launch: Launch,
    /// The claim of a backup.
    claim: Option<ClaimName>,
    ends: Instant,
    heard: Instant,
    /// `None` during an exchange. If that is cancelled, the process is killed.
    process: Option<Process>,
}

#[derive(Default)]
pub(super) struct Sessions {
    pub runner: Runner,
    slots: Mutex<Vec<Weak<String>>>,
    open: Mutex<BTreeMap<u64, Session>>,
}

impl Sessions {
    /// Returns `None` if the member or the node has its maximum of child processes.
    pub(crate) fn reserve(&self, node: &str) -> Option<Slot> {
        let mut slots = self.slots.lock();
        slots.retain(|slot| slot.strong_count() > 0);
        let own = slots.iter().filter_map(Weak::upgrade).filter(|name| **name == node);
        if slots.len() >= CHILDREN_MAX || own.count() >= CHILDREN_PER_NODE_MAX {
            return None;
        }
        let slot = Arc::new(node.to_owned());
        slots.push(Arc::downgrade(&slot));
        Some(slot)
    }

    /// Starts a session that lasts at most `lifetime`.
    pub(crate) async fn start(
        &self,
        node: Slot,
        mut launch: Launch,
        order: &Order,
        lifetime: Duration,
    ) -> Result<Opened> {
        let ends = Instant::now() + lifetime;
        launch.command.stderr(Stdio::inherit());
        let mut child = self.runner.spawn(&mut launch)?;
        let mut input = child.stdin.take().context("the relay process has no input")?;
        let mut output = child.stdout.take().context("the relay process has no output")?;
        let line = crate::protocol::encode(order)?;
        let greeting = async {
            input.write_all(&line).await?;
            let frame = receive_frame(&mut output).await.context(ENDED)?;
            parse::<Result<Room, Fault>>(&frame)?.map_err(Fault::into_error)
        };
        let greeted = timeout(lifetime, greeting).await;
        let room = match greeted.unwrap_or_else(|_| Err(anyhow!("the repository did not open in time"))) {
            Ok(room) => room,
            Err(error) => {
                self.runner.kill(child, &launch.location).await;
                return Err(error);
            }
        };
        let claim = match &order.permit {
            Permit::Backup { source, .. } => Some(source.claim.clone()),
            Permit::Restore(..) | Permit::ReadAll => None,
        };
        let session = Session {
            claim,
            node,
            launch,
            ends,
            heard: Instant::now(),
            process: Some(Process { child, input, output }),
        };
        // A number from before a restart must not name another session.
        let id = fastrand::u64(1..);
        self.open.lock().insert(id, session);
        Ok(Opened::Session(id, room))
    }

    /// Notes that the node still uses its session, and runs `access` on that.
    fn touch<T>(&self, node: &str, id: u64, access: impl FnOnce(&mut Session) -> Option<T>) -> Option<T> {
        let mut open = self.open.lock();
        let session = open.get_mut(&id).filter(|session| *session.node == node)?;
        session.heard = Instant::now();
        access(session)
    }

    pub(crate) fn ping(&self, node: &str, id: u64) {
        self.touch(node, id, |_| Some(()));
    }

    pub(crate) async fn exchange(&self, node: &str, id: u64, request: &[u8]) -> Result<Bytes> {
        let taken = self.touch(node, id, |session| {
            Some((session.process.take()?, session.ends, Arc::clone(&session.node)))
        });
        let (mut process, ends, _slot) = taken.context("the session has ended: try again")?;
        let exchange = async {
            send_frame(&mut process.input, request).await?;
            receive_frame(&mut process.output).await
        };
        let response = tokio::time::timeout_at(ends, exchange).await;
        let response = response.context("the session timed out: raise volume-backup-timeout")?;
        let response = response.context(ENDED)?;
        self.touch(node, id, |session| session.process.replace(process));
        Ok(response)
    }

    /// Lets the child end by itself, so that it removes its lock.
    pub(crate) async fn close(&self, node: &str, id: u64) {
        let is_own = self.touch(node, id, |_| Some(())).is_some();
        let session = is_own.then(|| self.open.lock().remove(&id)).flatten();
        if let Some(mut session) = session
            && let Some(Process { mut child, input, .. }) = session.process.take()
        {
            drop(input);
            if timeout(CLOSE_DEADLINE, child.wait()).await.is_err() {
                self.runner.kill(child, &session.launch.location).await;
            }
        }
    }

    /// Returns the sessions of backups, each with its node and claim.
    pub(super) fn backups(&self) -> Vec<(u64, Slot, ClaimName)> {
        let open = self.open.lock();
        let backups = open
            .iter()
            .filter_map(|(id, session)| Some((*id, Arc::clone(&session.node), session.claim.clone()?)));
        backups.collect()
    }

    /// Ends the sessions that are too old, whose node is gone, or that are `revoked`.
    pub(crate) async fn expire(&self, revoked: &[u64]) {
        let now = Instant::now();
        let is_over = |id: &u64, session: &mut Session| {
            revoked.contains(id) || now > session.ends || now > session.heard + IDLE_MAX
        };
        let expired = Vec::from_iter(self.open.lock().extract_if(.., is_over));
        for (_, session) in expired {
            if let Some(process) = session.process {
                self.runner.kill(process.child, &session.launch.location).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_node_cannot_take_all_slots() {
        let sessions = Sessions::default();
        let take_all = |node: &str| Vec::from_iter(std::iter::from_fn(|| sessions.reserve(node)));
        let first = take_all("a");
        let second = take_all("b");
        assert_eq!((first.len(), second.len(), take_all("c").len()), (3, 3, 0));
        drop(first);
        assert_eq!(take_all("c").len(), 3);
    }
}
