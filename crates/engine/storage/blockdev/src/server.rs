//! The server's side of its link to the keeper.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use foundation::helper::Helper;
use foundation::task::Thread;
use parking_lot::Mutex;

use crate::error::about;
use crate::handover::{self, Descriptors, Kept};
use crate::job::{self, Job};
use crate::keeper::{self, Processes};
use crate::os;

const EXEC_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A server's handle to its keeper.
#[derive(Clone)]
pub struct Keeper {
    helper: Helper,
    link: Arc<File>,
    /// Also held while a process is started, so that only a keeper inherits the descriptors.
    kept: Arc<Mutex<Kept>>,
}

impl Processes {
    /// Makes this process the server. Call it before any thread starts, and keep the standard input open.
    ///
    /// If the keeper dies, this process executes the keeper's subcommand, which to the server is like a crash.
    pub fn serve(&self) -> io::Result<Keeper> {
        keeper::protect();
        let (kept, link) = handover::inherit()?;
        let link = link.ok_or_else(|| {
            io::Error::other(format!(
                "only `engenho {}` can start this command",
                self.keeper.subcommand
            ))
        })?;
        let keeper = Keeper {
            helper: self.keeper,
            link: Arc::new(link),
            kept: Arc::new(Mutex::new(kept)),
        };
        let watcher = keeper.clone();
        Thread::critical("keeper watch").spawn(move || watcher.replace_when_gone())?;
        Ok(keeper)
    }
}

impl Keeper {
    /// Names the binary of the next server, which starts when this process exits.
    ///
    /// If that server fails within 5 s, the keeper returns to its own binary. Otherwise it changes to the new one too.
    pub fn restart_from(&self, program: &Path) -> io::Result<()> {
        let program = File::open(program).map_err(about(program.display()))?;
        handover::send(&self.link, handover::PROGRAM, "", &[&program])
    }

    pub(crate) fn kept(&self) -> Kept {
        self.kept.lock().clone()
    }

    pub(crate) fn keep(&self, label: &str, files: Arc<Descriptors>) -> io::Result<()> {
        // The keeper can be killed with this message unread.
        let namespace = handover::pin_namespace().ok();
        let sent: Vec<&File> = [&files.fuse, &files.memory].into_iter().chain(&namespace).collect();
        handover::send(&self.link, handover::KEEP, label, &sent)?;
        self.kept.lock().insert(label.to_owned(), files);
        Ok(())
    }

    pub(crate) fn forget(&self, label: &str) {
        self.kept.lock().remove(label);
        // A keeper that is gone holds nothing.
        let _ = handover::send(&self.link, handover::FORGET, label, &[]);
    }

    /// Runs a loop job, and waits for it.
    pub(crate) fn run(&self, job: Job, label: &str, stdin: Stdio) -> io::Result<()> {
        let kept = self.kept.lock();
        let child = job.spawn(keeper::command(self.helper, None), label, stdin)?;
        drop(kept);
        job::wait(child)
    }

    fn replace_when_gone(&self) {
        while os::poll([(self.link.as_fd(), 0)], None) == [0] {}
        loop {
            let command = keeper::command(self.helper, None);
            let _ = handover::pass(command, &self.kept.lock(), None, |command| Err::<(), _>(command.exec()));
            std::thread::sleep(EXEC_RETRY_INTERVAL);
        }
    }
}
