//! Format level, application version and rolling upgrade state. All are derived from the blocks, so the stored state
//! keeps its layout.

use super::{CommandContext, MeshOutcome, MeshRefusal, MeshState};
use crate::chain::{ApplicationConfig, Block, Build, Event, UpgradeStep};
use crate::format;
use crate::id::{Hash32, MemberId};
use crate::release::{KEYS_MAX, ReleaseHistory, ReleaseRecord};

/// The latest upgrade, running or ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rollout {
    /// Index of the block that started the upgrade.
    pub block: u64,
    /// Version of the new binaries.
    pub version: String,
    /// One binary for each architecture.
    pub builds: Vec<Build>,
    /// Members that run the new binary, in the order of their restart.
    pub done: Vec<MemberId>,
    /// The member that is restarting.
    pub restart: Option<Restart>,
    /// Success flag and reason of the upgrade's last block. `None` while the upgrade runs.
    pub end: Option<(bool, String)>,
}

/// A restart that the leader has ordered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restart {
    /// Index of the block that ordered the restart.
    pub block: u64,
    /// The member.
    pub member: MemberId,
    /// Hash of the binary to restart into.
    pub hash: Hash32,
}

impl Rollout {
    fn begun_by(block: &Block) -> Option<Self> {
        let Event::Upgrade {
            step: UpgradeStep::Begin { version, builds },
        } = &block.event
        else {
            return None;
        };
        Some(Self {
            block: block.index,
            version: version.clone(),
            builds: builds.clone(),
            done: Vec::new(),
            restart: None,
            end: None,
        })
    }

    fn apply(&mut self, block: &Block) {
        match &block.event {
            Event::Upgrade { step } => match *step {
                UpgradeStep::Begin { .. } => {}
                UpgradeStep::Restart { member, hash } => {
                    let block = block.index;
                    self.restart = Some(Restart { block, member, hash });
                }
                UpgradeStep::Done { member, .. } => {
                    self.restart = None;
                    self.done.push(member);
                }
                UpgradeStep::End { completed } => self.finish(completed, &block.reason),
            },
            // A restored cluster must not resume the upgrade that was about to start when its snapshot was saved.
            Event::Recover { .. } if self.end.is_none() => self.finish(false, "the cluster was recovered or restored"),
            _ => {}
        }
    }

    fn finish(&mut self, completed: bool, reason: &str) {
        self.restart = None;
        self.end = Some((completed, reason.to_owned()));
    }

    fn allows(&self, step: &UpgradeStep) -> bool {
        match *step {
            UpgradeStep::Begin { .. } => false,
            UpgradeStep::Restart { member, hash } => {
                self.restart.is_none()
                    && !self.done.contains(&member)
                    && self.builds.iter().any(|build| build.hash == hash)
            }
            UpgradeStep::Done { member, hash } => self
                .restart
                .is_some_and(|restart| (restart.member, restart.hash) == (member, hash)),
            UpgradeStep::End { completed } => !completed || self.restart.is_none(),
        }
    }
}

impl MeshState {
    /// Returns the cluster's format level.
    pub fn level(&self) -> u32 {
        format::level_of(&self.blocks)
    }

    /// Returns the application's version and settings, if the chain records them.
    pub fn application(&self) -> Option<&ApplicationConfig> {
        self.blocks.iter().rev().find_map(Block::application)
    }

    /// Returns the latest upgrade, if any.
    pub fn rollout(&self) -> Option<Rollout> {
        let mut rollout = self.blocks.iter().rev().find_map(Rollout::begun_by)?;
        let later = self.blocks.iter().skip(rollout.block as usize);
        later.for_each(|block| rollout.apply(block));
        Some(rollout)
    }

    pub(super) fn raise_level(&mut self, stamp: CommandContext, level: u32) -> Result<MeshOutcome, MeshRefusal> {
        if level > self.level() {
            let reason = format!("raised by an operator at {}", stamp.by.short());
            self.append(stamp, Event::Level { level }, &reason)?;
        }
        Ok(MeshOutcome::Recorded)
    }

    pub(super) fn raise_application(
        &mut self,
        stamp: CommandContext,
        config: &ApplicationConfig,
        reason: &str,
    ) -> Result<MeshOutcome, MeshRefusal> {
        if config.is_release_record() {
            return self.record_release(stamp, config, reason);
        }
        let refusal = match self.application() {
            _ if self.level() < format::APPLICATION => "the cluster's format level has no application version",
            Some(current) if current == config => return Ok(MeshOutcome::Recorded),
            Some(current) if current.version >= config.version => "the application's version can only be raised",
            _ => {
                self.append(stamp, Event::Application { config: config.clone() }, reason)?;
                return Ok(MeshOutcome::Recorded);
            }
        };
        Err(MeshRefusal::Chain {
            message: refusal.to_owned(),
        })
    }

    fn record_release(
        &mut self,
        stamp: CommandContext,
        config: &ApplicationConfig,
        reason: &str,
    ) -> Result<MeshOutcome, MeshRefusal> {
        let history = ReleaseHistory::of(&self.blocks);
        let refusal = match ReleaseRecord::decode(config) {
            _ if self.level() < format::RELEASE_KEYS => Some("the cluster's format level has no release keys"),
            Some(ReleaseRecord::Keys { added, removed }) => {
                let keys = history.keys_after(&added, &removed);
                if keys == history.keys() {
                    return Ok(MeshOutcome::Recorded);
                }
                (keys.len() > KEYS_MAX).then_some("the cluster would have too many release keys: remove one first")
            }
            Some(ReleaseRecord::Upgrade { approval, .. }) => {
                (!history.trusts(&approval)).then_some("the manifest's signer is not a release key")
            }
            None => Some("the release record is malformed"),
        };
        if let Some(message) = refusal.map(str::to_owned) {
            return Err(MeshRefusal::Chain { message });
        }
        self.append(stamp, Event::Application { config: config.clone() }, reason)?;
        Ok(MeshOutcome::Recorded)
    }

    pub(super) fn upgrade(
        &mut self,
        stamp: CommandContext,
        step: &UpgradeStep,
        reason: &str,
    ) -> Result<MeshOutcome, MeshRefusal> {
        let running = self.rollout().filter(|rollout| rollout.end.is_none());
        let refusal = match (running, step) {
            _ if self.level() < format::UPGRADE_BLOCKS => "the cluster's format level has no upgrades",
            (Some(_), UpgradeStep::Begin { .. }) => {
                "an upgrade is running: see `engenho upgrade status`, or stop it with `engenho upgrade abort`"
            }
            (Some(rollout), _) if !rollout.allows(step) => "the step is out of order",
            (Some(_), _) | (None, UpgradeStep::Begin { .. }) => {
                self.append(stamp, Event::Upgrade { step: step.clone() }, reason)?;
                return Ok(MeshOutcome::Recorded);
            }
            (None, _) => "no upgrade is running",
        };
        Err(MeshRefusal::Chain {
            message: refusal.to_owned(),
        })
    }
}
