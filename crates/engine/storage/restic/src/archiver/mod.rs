//! The archiver, which turns the entries of a walk into restic's trees and blobs.
//!
//! The caller's thread walks, compares each entry with the parent snapshot, and builds the trees. Other threads read and
//! chunk several files at a time, and still others compress and encrypt the chunks.

mod chunker;
mod packer;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io::Read;
use std::iter::Peekable;
use std::sync::mpsc::{self, Receiver, SyncSender, TrySendError};

use rustic_core::repofile::{BlobType, ConfigFile, Metadata, Node, NodeType, SnapshotSummary, Tree};
use rustic_core::{DataId, Id};

use self::chunker::Chunker;
pub(crate) use self::packer::Packer;
use crate::backup::Survey;
use crate::error::{Error, Result};
use crate::parallel;
use crate::storage::hash;
use crate::walk::{Entries, Item, Report};

/// Number of files that are read at a time.
const READERS: usize = 3;
/// Limit of the threads that only compress and encrypt.
const PACKERS_MAX: usize = 8;
/// Number of entries by which the walk may be ahead of a file that is being read.
const STEPS_MAX: usize = 8192;
/// Mode of the directories above the one that is backed up.
const ANCESTOR_MODE: u32 = 0o755;

/// The blobs of a file, and its length.
type Content = (Vec<DataId>, u64);

/// A file to read. Its reader drops `result` if the file is to be left out.
struct Job {
    file: Box<dyn Read + Send>,
    expected_bytes: u64,
    result: SyncSender<Content>,
}

/// The relation of an entry to that of the parent snapshot.
#[derive(Clone, Copy)]
enum Change {
    New,
    Changed,
    Unmodified,
}

/// A step of the walk that is not yet in a tree.
enum Step {
    /// With the directory's tree in the parent snapshot.
    Enter(Node, Option<Id>),
    Leave,
    /// With the content of a file that is being read.
    Entry(Node, Change, Option<Receiver<Content>>),
}

/// One run of the archiver.
pub(crate) struct Archiver<'a> {
    pub survey: &'a Survey,
    pub packer: &'a Packer<'a>,
    pub report: &'a Report,
}

impl Archiver<'_> {
    /// Stores `entries`, and returns their root tree. Files that are as in the tree `parent` are not read.
    ///
    /// A file that fails to read is left out, unless it records a failure in the report.
    pub(crate) fn run(
        &self,
        config: &ConfigFile,
        parent: Option<Id>,
        entries: Entries,
    ) -> Result<(Id, SnapshotSummary)> {
        let chunker = &Chunker::new(config)?;
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let mut trees = Trees::new(self.packer);
        let root = std::thread::scope(|scope| {
            let add = |(id, chunk): (Id, Vec<u8>)| self.record(self.packer.add(BlobType::Data, id, &chunk));
            let chunks = parallel::pool(scope, "backup packer", cores.min(PACKERS_MAX), add)?;
            let read = move |job: Job| {
                let store = |blob| match chunks.try_send(blob) {
                    Ok(()) => {}
                    Err(TrySendError::Full(blob) | TrySendError::Disconnected(blob)) => add(blob),
                };
                self.read(chunker, job, store);
            };
            let jobs = parallel::pool(scope, "backup reader", READERS, read)?;
            let root = self.walk(entries, parent, &jobs, &mut trees);
            // This stops the readers.
            root.inspect_err(|error| self.record(Err(error.clone())))
        });
        if let Some(failure) = self.report.failure.get() {
            return Err(failure.clone());
        }
        Ok((root?, self.packer.finish()?))
    }

    fn record(&self, result: Result<()>) {
        if let Err(error) = result {
            self.report.failure.get_or_init(|| error);
        }
    }

    /// Reads a file, and passes the chunks that the repository lacks to `store`.
    fn read(&self, chunker: &Chunker, mut job: Job, store: impl Fn((Id, Vec<u8>))) {
        let mut blobs = Vec::new();
        let mut bytes = 0;
        let read = chunker.split(&mut job.file, job.expected_bytes, |chunk| {
            let id = hash(&chunk);
            blobs.push(id.into());
            bytes += chunk.len() as u64;
            if self.packer.claim(BlobType::Data, id) {
                store((id, chunk));
            }
        });
        if read.is_ok() {
            // After a failure, nobody waits for it.
            let _ = job.result.send((blobs, bytes));
        }
    }

    /// Returns the entries of a tree of the parent snapshot. A backup needs no parent, so a lost tree has none.
    fn former_entries(&self, tree: Option<Id>) -> Result<Peekable<std::vec::IntoIter<Node>>> {
        let tree = match tree.filter(|id| self.survey.has(BlobType::Tree, *id)) {
            Some(id) => self.survey.reader.tree_if_intact(id)?,
            None => None,
        };
        Ok(tree.map_or_else(Vec::new, |tree| tree.nodes).into_iter().peekable())
    }

    fn walk(&self, entries: Entries, parent: Option<Id>, jobs: &SyncSender<Job>, trees: &mut Trees<'_>) -> Result<Id> {
        // The parent's remaining entries in the root, and in each open directory.
        let mut levels = vec![self.former_entries(parent)?];
        let mut steps = VecDeque::new();
        let mut entries = entries.peekable();
        let ancestors = entries.peek().map(ancestors_of).unwrap_or_default();
        for Item { path, mut node, open } in ancestors.into_iter().chain(entries) {
            while levels.len() >= path.components().count() && levels.pop().is_some() {
                steps.push_back(Step::Leave);
            }
            let former = levels.last_mut().and_then(|former| {
                let name = node.name();
                while former.next_if(|other| other.name() < name).is_some() {}
                former.next_if(|other| other.name() == name)
            });
            if node.is_dir() {
                let tree = former.and_then(|former| former.subtree).map(|tree| tree.into_inner());
                levels.push(self.former_entries(tree)?);
                steps.push_back(Step::Enter(node, tree));
            } else {
                let change = self.compare(&mut node, former);
                let file = open.filter(|_| !matches!(change, Change::Unmodified));
                let content = file.map(|file| {
                    let (result, content) = mpsc::sync_channel(1);
                    // Only a panic ends the readers, and the scope passes that on.
                    let _ = jobs.send(Job {
                        file,
                        expected_bytes: node.meta.size,
                        result,
                    });
                    content
                });
                steps.push_back(Step::Entry(node, change, content));
            }
            let overdue = steps.len().saturating_sub(STEPS_MAX);
            steps.drain(..overdue).try_for_each(|step| trees.take(step))?;
        }
        steps.extend(levels.iter().skip(1).map(|_| Step::Leave));
        steps.into_iter().try_for_each(|step| trees.take(step))?;
        let nodes = std::mem::take(&mut trees.nodes);
        trees.store(nodes, parent)
    }

    /// Gives an entry the content of the parent's, if it has not changed and the repository still has that.
    fn compare(&self, node: &mut Node, former: Option<Node>) -> Change {
        let Some(former) = former else { return Change::New };
        let status = |meta: &Metadata| (meta.size, meta.mtime, meta.ctime, meta.inode);
        let mut blobs = former.content.iter().flatten();
        if former.node_type != node.node_type
            || status(&former.meta) != status(&node.meta)
            || !blobs.all(|id| self.survey.has(BlobType::Data, id.into_inner()))
        {
            return Change::Changed;
        }
        node.content = former.content;
        Change::Unmodified
    }
}

/// Returns the directories above the first entry, from the top.
fn ancestors_of(first: &Item) -> Vec<Item> {
    let directory = |path: &std::path::Path| {
        let meta = Metadata {
            mode: Some(ANCESTOR_MODE),
            ..Metadata::default()
        };
        Some(Item {
            path: path.to_owned(),
            node: Node::new_node(path.file_name()?, NodeType::Dir, meta),
            open: None,
        })
    };
    let mut ancestors = Vec::from_iter(first.path.ancestors().skip(1).filter_map(directory));
    ancestors.reverse();
    ancestors
}

/// The trees that are being built.
struct Trees<'a> {
    packer: &'a Packer<'a>,
    /// The entries of the innermost directory.
    nodes: Vec<Node>,
    /// Each open directory, with its tree in the parent snapshot and the entries before it.
    open: Vec<(Node, Option<Id>, Vec<Node>)>,
}

impl<'a> Trees<'a> {
    fn new(packer: &'a Packer<'a>) -> Self {
        Self {
            packer,
            nodes: Vec::new(),
            open: Vec::new(),
        }
    }

    /// Takes the next step of the walk, and waits for its file.
    fn take(&mut self, step: Step) -> Result<()> {
        match step {
            Step::Enter(node, former) => self.open.push((node, former, std::mem::take(&mut self.nodes))),
            Step::Leave => {
                let (mut node, former, before) = self.open.pop().ok_or(Error::InvalidInput("a path has no name"))?;
                let nodes = std::mem::replace(&mut self.nodes, before);
                node.subtree = Some(self.store(nodes, former)?.into());
                self.nodes.push(node);
            }
            Step::Entry(mut node, change, content) => {
                let mut bytes = node.meta.size;
                if let Some(content) = content {
                    let Ok((blobs, read_bytes)) = content.recv() else {
                        return Ok(());
                    };
                    node.content = Some(blobs);
                    bytes = read_bytes;
                }
                let mut summary = self.packer.summary.lock();
                match change {
                    Change::New => summary.files_new += 1,
                    Change::Changed => summary.files_changed += 1,
                    Change::Unmodified => summary.files_unmodified += 1,
                }
                summary.total_files_processed += 1;
                summary.total_bytes_processed += bytes;
                self.nodes.push(node);
            }
        }
        Ok(())
    }

    fn store(&mut self, nodes: Vec<Node>, former: Option<Id>) -> Result<Id> {
        let (text, id) = Tree { nodes }
            .serialize()
            .map_err(|error| Error::system("encode a tree", error))?;
        let id = id.into_inner();
        let mut summary = self.packer.summary.lock();
        match former {
            None => summary.dirs_new += 1,
            Some(former) if former == id => summary.dirs_unmodified += 1,
            Some(_) => summary.dirs_changed += 1,
        }
        summary.total_dirs_processed += 1;
        summary.total_dirsize_processed += text.len() as u64;
        drop(summary);
        if self.packer.claim(BlobType::Tree, id) {
            self.packer.add(BlobType::Tree, id, &text)?;
        }
        Ok(id)
    }
}
