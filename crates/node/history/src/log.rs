//! The segments of one replica: appends, retention, the quota, and re-encryption. Only one thread uses a [`Log`].
//!
//! Segments cover disjoint ranges of revisions, and a gap is a range that none covers. A file is only appended to, or
//! replaced by one with a higher number.
//!
//! Age is measured in uptime, the time for which the log has been open, so no jump of the wall clock erases anything.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use foundation::file;

use crate::cipher::Cipher;
use crate::plan;
use crate::segment::{Block, Commit, Content, Mark, Owner, Row, Segment, Start, Values, is_damage};

/// A segment is at most about this part of the quota, and spans at most this part of the retention.
const QUOTA_PARTS: u64 = 64;
const RETENTION_PARTS: i64 = 16;
const SEGMENT_BYTES_MAX: u64 = 4 << 20;

/// The limits of the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Time for which a change is kept. Zero turns the history off.
    pub retention: Duration,
    /// Maximum size on disk.
    pub quota_bytes: u64,
}

/// A range of revisions that the history lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub(crate) struct Gap {
    pub after: u64,
    pub through: u64,
}

/// The segments at one moment, oldest first. Their files stay readable.
#[derive(Debug, Clone, Default)]
pub(crate) struct View {
    pub segments: Vec<Arc<Segment>>,
    /// The store's revision.
    pub revision: u64,
}

impl View {
    /// Returns the segments after the last gap.
    pub(crate) fn run(&self) -> &[Arc<Segment>] {
        let mut reached = self.revision;
        let is_joined = |segment: &&Arc<Segment>| std::mem::replace(&mut reached, segment.after()) <= segment.through();
        let count = self.segments.iter().rev().take_while(is_joined).count();
        &self.segments[self.segments.len() - count..]
    }

    /// Returns the point since which no change of some namespaces is missing.
    pub(crate) fn complete(&self, is_selected: impl Fn(&str) -> bool, now_ms: u64) -> Option<Mark> {
        let run = self.run();
        let mut starts = run.iter().map(|segment| segment.start.after);
        let start = starts.find(|start| plan::is_plausible(start.since_ms, now_ms))?;
        let evicted = run.iter().flat_map(|segment| &segment.start.evicted);
        let later = |all: Mark, (_, one): (_, &Mark)| Mark {
            revision: all.revision.max(one.revision),
            since_ms: all.since_ms.max(one.since_ms),
        };
        Some(
            evicted
                .filter(|(namespace, _)| is_selected(namespace))
                .fold(start, later),
        )
    }
}

pub(crate) struct Log {
    dir: PathBuf,
    limits: Limits,
    segments: Vec<Arc<Segment>>,
    /// The file of the last segment, while it is appended to.
    active: Option<File>,
    /// True if the last segment's file lacks revisions that had nothing to keep.
    is_behind: bool,
    /// The number of the next file.
    number: u64,
    /// The uptime at a moment.
    opened: (Instant, i64),
    /// Revisions up to this one were removed for their age or size, and are not fetched again.
    floor: u64,
    /// The size after the last plan of evictions, which is too costly to make for every append.
    planned_bytes: u64,
}

impl Log {
    /// Opens the directory, whose parent must exist. Damaged segments are cut short or removed.
    pub(crate) fn open(dir: &Path, limits: Limits) -> io::Result<Self> {
        match DirBuilder::new().mode(0o700).create(dir) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => file::remove_leftovers(dir)?,
        }
        let mut files = BTreeMap::new();
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            let number = path
                .file_name()
                .and_then(|name| name.to_str()?.strip_suffix(".log")?.parse::<u64>().ok());
            files.extend(number.map(|number| (number, path)));
        }
        let mut segments: Vec<Arc<Segment>> = Vec::new();
        for path in files.values().rev() {
            let segment = match Segment::open(path, false) {
                Err(error) if is_damage(&error) => None,
                opened => Some(opened?),
            };
            // A crash can leave the sources of a rewritten segment.
            let overlaps = |a: &Segment, b: &Segment| {
                a.after() == b.after() || a.after().max(b.after()) < a.through().min(b.through())
            };
            match segment.filter(|old| !segments.iter().any(|new| overlaps(old, new))) {
                Some(segment) => segments.push(Arc::new(segment)),
                None => fs::remove_file(path)?,
            }
        }
        segments.sort_by_key(|segment| segment.after());
        // Only the last segment can have torn writes.
        if let Some(last) = segments.last_mut() {
            *last = Arc::new(Segment::open(&last.file.path, true)?);
        }
        let uptime_s = segments.iter().map(|segment| segment.commit.uptime_s).max();
        Ok(Self {
            dir: dir.to_owned(),
            limits,
            segments,
            active: None,
            is_behind: false,
            number: files.keys().last().map_or(1, |last| last + 1),
            opened: (Instant::now(), uptime_s.unwrap_or(0)),
            floor: 0,
            planned_bytes: 0,
        })
    }

    fn uptime_s(&self) -> i64 {
        self.opened.1 + self.opened.0.elapsed().as_secs() as i64
    }

    /// Lets uptime pass.
    #[cfg(test)]
    pub(crate) fn age(&mut self, seconds: i64) {
        self.opened.1 += seconds;
    }

    fn retention_s(&self) -> i64 {
        self.limits.retention.as_secs() as i64
    }

    /// Returns the size at which a segment is full.
    pub(crate) fn segment_bytes(&self) -> u64 {
        (self.limits.quota_bytes / QUOTA_PARTS).min(SEGMENT_BYTES_MAX)
    }

    pub(crate) fn segments(&self) -> &[Arc<Segment>] {
        &self.segments
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Returns the last revision, with the time after the last change.
    pub(crate) fn through(&self) -> Option<Mark> {
        self.segments.last().map(|last| last.commit.through)
    }

    /// Returns the gaps up to the store's `revision`, newest first.
    pub(crate) fn gaps(&self, revision: u64) -> Vec<Gap> {
        let ends = [self.floor]
            .into_iter()
            .chain(self.segments.iter().map(|segment| segment.through()));
        let starts = self.segments.iter().map(|segment| segment.after()).chain([revision]);
        let gaps = ends.zip(starts).map(|(after, through)| Gap { after, through });
        // An empty store is at revision 1.
        let mut gaps: Vec<Gap> = gaps.filter(|gap| gap.after.max(1) < gap.through).collect();
        gaps.reverse();
        gaps
    }

    /// Appends all changes to keep after the revision of `after`, up to `through`. The time of `after` counts only if
    /// there is a gap before it.
    pub(crate) fn append(&mut self, after: Mark, through: u64, changes: Vec<(Owner, Row, Values)>) -> io::Result<()> {
        let now_s = self.uptime_s();
        let joined = self.segments.last().filter(|last| last.through() == after.revision);
        let is_full = |last: &Segment| {
            last.bytes >= self.segment_bytes() || now_s - last.start.uptime_s > self.retention_s() / RETENTION_PARTS
        };
        match joined {
            None => self.begin(after)?,
            Some(last) if !changes.is_empty() && last.through() > last.after() && is_full(last) => {
                self.begin(last.commit.through)?
            }
            Some(_) => {}
        }
        let mut commit = self.segments.last().map(|last| last.commit).unwrap_or_default();
        commit.through.revision = through;
        let Some((_, last, _)) = changes.last() else {
            if let Some(last) = self.segments.last_mut() {
                (Arc::make_mut(last).commit, self.is_behind) = (commit, true);
            }
            return Ok(());
        };
        (commit.through.since_ms, commit.changed_s) = (last.unix_ms.saturating_add(1), now_s);
        let mut owners: BTreeMap<Owner, Vec<(Row, Values)>> = BTreeMap::new();
        for (owner, row, values) in changes {
            owners.entry(owner).or_default().push((row, values));
        }
        let blocks = owners
            .into_iter()
            .filter_map(|(owner, changes)| Block::pack(owner, changes).transpose());
        self.write(&blocks.collect::<io::Result<Vec<_>>>()?, commit)
    }

    fn write(&mut self, blocks: &[Block], mut commit: Commit) -> io::Result<()> {
        commit.uptime_s = self.uptime_s();
        let Some(last) = self.segments.last_mut() else {
            return Ok(());
        };
        // After a failure the file is opened again, which cuts off the partial write.
        let file = match self.active.take() {
            Some(file) => file,
            None => {
                let file = last.file.checked(File::options().write(true).open(&last.file.path))?;
                file.set_len(last.bytes)?;
                file
            }
        };
        let bytes = Segment::encode(blocks, commit);
        file.write_all_at(&bytes, last.bytes)?;
        Arc::make_mut(last).add(blocks.iter().map(|block| &block.head), commit, bytes.len() as u64);
        (self.active, self.is_behind) = (Some(file), false);
        Ok(())
    }

    /// Makes everything durable, also the uptime.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        let Some(commit) = self.segments.last().map(|last| last.commit) else {
            return Ok(());
        };
        if self.is_behind || self.active.is_none() || commit.uptime_s != self.uptime_s() {
            self.write(&[], commit)?;
        }
        self.active.take().map_or(Ok(()), |file| file.sync_data())
    }

    /// Starts an empty segment.
    fn begin(&mut self, after: Mark) -> io::Result<()> {
        self.sync()?;
        let uptime_s = self.uptime_s();
        let content = Content {
            start: Start {
                after,
                uptime_s,
                evicted: BTreeMap::new(),
            },
            blocks: Vec::new(),
            commit: Commit {
                through: after,
                changed_s: uptime_s,
                uptime_s,
            },
        };
        self.replace(self.segments.len()..self.segments.len(), &content)
    }

    /// Durably writes a segment in place of a range of others.
    fn replace(&mut self, range: std::ops::Range<usize>, content: &Content) -> io::Result<()> {
        let path = self.dir.join(format!("{:012}.log", self.number));
        self.number += 1;
        let (mut segment, mut bytes) = Segment::new(path, content.start.clone());
        let rest = Segment::encode(&content.blocks, content.commit);
        segment.add(
            content.blocks.iter().map(|block| &block.head),
            content.commit,
            rest.len() as u64,
        );
        bytes.extend(rest);
        file::replace(&segment.file.path, bytes, 0o600)?;
        if range.end == self.segments.len() {
            (self.active, self.is_behind) = (None, false);
        }
        self.segments
            .splice(range, [Arc::new(segment)])
            .for_each(|old| old.file.discard());
        Ok(())
    }

    fn remove(&mut self, index: usize) {
        self.segments.remove(index).file.discard();
        if index == self.segments.len() {
            (self.active, self.is_behind) = (None, false);
        }
    }

    /// Removes everything.
    pub(crate) fn clear(&mut self) {
        while !self.segments.is_empty() {
            self.remove(0);
        }
    }

    /// Removes the segments in which a read has found damage. Returns whether there were any.
    pub(crate) fn remove_damaged(&mut self) -> bool {
        let count = self.segments.len();
        while let Some(index) = self.segments.iter().position(|segment| segment.file.is_damaged()) {
            let path = self.segments[index].file.path.display();
            tracing::warn!(%path, "removed a damaged segment of the history; a peer may still have its changes");
            self.remove(index);
        }
        self.segments.len() < count
    }

    /// Returns the time until the oldest segment expires. An empty last segment stays, because it proves that nothing
    /// has changed.
    pub(crate) fn next_expiry(&self) -> Option<Duration> {
        let oldest = self.segments.first()?;
        let left_s = oldest.commit.changed_s + self.retention_s() + 1 - self.uptime_s();
        (self.segments.len() > 1 || !oldest.owners.is_empty()).then(|| Duration::from_secs(left_s.max(0) as u64))
    }

    /// Applies the retention and the quota.
    pub(crate) fn trim(&mut self) -> io::Result<()> {
        while self.next_expiry().is_some_and(|left| left.is_zero()) {
            self.remove_oldest()?;
        }
        if self.bytes().abs_diff(self.planned_bytes) > self.limits.quota_bytes / 100 {
            self.evict()?;
            self.planned_bytes = self.bytes();
        }
        while self.bytes() > self.limits.quota_bytes && self.segments.len() > 1 {
            self.remove_oldest()?;
        }
        Ok(())
    }

    fn remove_oldest(&mut self) -> io::Result<()> {
        if let [only] = &self.segments[..] {
            self.begin(only.commit.through)?;
        }
        self.floor = self.segments[0].through();
        self.remove(0);
        Ok(())
    }

    /// Evicts blocks, and merges each segment that has shrunk into the one before it if both are small.
    fn evict(&mut self) -> io::Result<()> {
        let sizes = Vec::from_iter(self.segments.iter().map(|segment| &segment.owners));
        let mut index = 0;
        for owners in plan::evictions(&sizes, self.limits.quota_bytes) {
            index += 1;
            if owners.is_empty() {
                continue;
            }
            let segment = &self.segments[index - 1];
            let mut content = segment.load()?;
            content.evict(|owner| owners.contains(owner));
            let left = segment.bytes - owners.iter().filter_map(|owner| segment.owners.get(owner)).sum::<u64>();
            let before = self.segments[..index - 1].last().filter(|before| {
                before.through() == segment.after()
                    && before.bytes + left < self.segment_bytes()
                    && segment.commit.changed_s - before.start.uptime_s <= self.retention_s() / RETENTION_PARTS
            });
            if let Some(before) = before {
                let mut merged = before.load()?;
                merged.extend(content);
                self.replace(index - 2..index, &merged)?;
                index -= 1;
            } else {
                self.replace(index - 1..index, &content)?;
            }
        }
        Ok(())
    }

    /// Returns the newest part of a peer's gap that one segment has, with uptimes relative to now.
    pub(crate) fn part_of(&self, gap: Gap) -> io::Result<Option<Content>> {
        let overlaps = |segment: &&Arc<Segment>| segment.after().max(gap.after) < segment.through().min(gap.through);
        let Some(segment) = self.segments.iter().rfind(overlaps) else {
            return Ok(None);
        };
        let mut content = segment.load()?;
        if segment.after() < gap.after || segment.through() > gap.through {
            content.narrow(gap.after, gap.through)?;
        }
        content.shift(-self.uptime_s());
        Ok(Some(content))
    }

    /// Adds a peer's segment. Returns false if it has expired, or does not lie in a gap up to the store's `revision`.
    pub(crate) fn insert(&mut self, mut content: Content, revision: u64) -> io::Result<bool> {
        let (after, through) = (content.start.after.revision, content.commit.through.revision);
        let fits = |gap: &Gap| gap.after <= after && after < through && through <= gap.through;
        let is_expired = !content.blocks.is_empty() && content.commit.changed_s < -self.retention_s();
        if is_expired || !self.gaps(revision).iter().any(fits) {
            return Ok(false);
        }
        content.shift(self.uptime_s());
        let index = self.segments.partition_point(|segment| segment.after() <= after);
        if index == self.segments.len() {
            self.sync()?;
        }
        self.replace(index..index, &content)?;
        Ok(true)
    }

    /// Encrypts all values with the current key. A segment with a value that no key opens is removed if `has_all_keys`,
    /// so that a peer can replace it.
    pub(crate) fn reencrypt(&mut self, cipher: &Cipher, has_all_keys: bool) -> io::Result<()> {
        for index in (0..self.segments.len()).rev() {
            let segment = &self.segments[index];
            let loaded = cipher
                .concerns(segment)
                .and_then(|does| does.then(|| segment.load()).transpose());
            let mut content = match loaded {
                Ok(Some(content)) => content,
                Err(error) if !is_damage(&error) => return Err(error),
                Ok(None) | Err(_) => continue,
            };
            match cipher.refresh_segment(&mut content)? {
                Some(true) => self.replace(index..index + 1, &content)?,
                None if has_all_keys => self.remove(index),
                Some(false) | None => {}
            }
        }
        self.remove_damaged();
        // A crash after the old key is dropped must not lose what only the Raft log could repeat.
        self.sync()
    }
}
