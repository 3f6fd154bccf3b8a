//! The state derived from the chain: admitted members, their roles, and banned keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::class::Class;
use crate::formation::Formation;
use crate::id::{ClusterId, Hash32, MemberId};
use crate::role::Role;

use super::access::AccessChange;
use super::block::{Block, Event, Genesis};
use super::error::{ChainError, SealError};
use super::merkle::{self, CompactRange, TreeHash};
use super::rules;
use super::seal::Seal;

/// Maximum number of recent blocks that can await a seal. A block that leaves this window stays unsealed, but later
/// seals still cover it through the hash links.
pub const UNSEALED_MAX: usize = 256;

/// An admitted member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmittedMember {
    /// The member's name, unique among admitted members.
    pub name: String,
    /// True if the member was admitted as a witness.
    pub witness: bool,
    /// The member's role after its last transition.
    pub role: Role,
    /// Index of the block that admitted the member; 0 for the founder.
    pub since_block: u64,
}

/// Record of a key that is no longer admitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    /// Index of the block that records the departure.
    pub block: u64,
    /// Epoch of that block. For a fenced member, the epoch that fences it.
    pub epoch: u64,
    /// The member's former name.
    pub name: String,
    /// Reason given in the block.
    pub reason: String,
}

/// Membership status of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// Admitted.
    Admitted(AdmittedMember),
    /// Never seen.
    Unknown,
    /// Left voluntarily; may be admitted again.
    Left,
    /// Permanently banned by an operator.
    Expelled,
    /// Permanently banned because a recovery excluded the member.
    Fenced {
        /// The first epoch that excludes the member.
        epoch: u64,
    },
}

impl Standing {
    /// Returns true if the key is currently admitted.
    pub fn is_admitted(&self) -> bool {
        matches!(self, Standing::Admitted(_))
    }
}

impl fmt::Display for Standing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Standing::Admitted(_) => f.write_str("admitted"),
            Standing::Unknown => f.write_str("unknown"),
            Standing::Left => f.write_str("gone (it left)"),
            Standing::Expelled => f.write_str("expelled"),
            Standing::Fenced { epoch } => write!(f, "fenced since epoch {epoch}"),
        }
    }
}

/// A block that awaits its seal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Unsealed {
    hash: Hash32,
    /// Members admitted after the block was applied, sorted.
    admitted: Vec<MemberId>,
}

/// The state derived from the chain. The same blocks give the same state on every replica and in an offline verifier.
///
/// Its size does not grow with the number of blocks. It grows with the members ([`super::MEMBERS_MAX`]), with the
/// pending seals ([`UNSEALED_MAX`]), and by one [`Departure`] (up to about 1.2 KiB) for each key that is no longer
/// admitted. Departures are never dropped, because bans are permanent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChainState {
    cluster: ClusterId,
    genesis: Genesis,
    height: u64,
    head: Hash32,
    epoch: u64,
    term: u64,
    log_index: u64,
    admitted: BTreeMap<MemberId, AdmittedMember>,
    left: BTreeMap<MemberId, Departure>,
    expelled: BTreeMap<MemberId, Departure>,
    fenced: BTreeMap<MemberId, Departure>,
    formation: Formation,
    sealed_height: u64,
    sealed_count: u64,
    unsealed: BTreeMap<u64, Unsealed>,
    tree: CompactRange,
    /// Admitted members of the class `node`. Not stored, so that the layout stays that of level 1: the mesh state derives it
    /// from its blocks.
    #[serde(skip)]
    nodes: BTreeSet<MemberId>,
}

impl ChainState {
    /// Creates the state of a new cluster, with the founder as its only member and voter.
    pub fn genesis(genesis: Genesis) -> Result<Self, ChainError> {
        rules::check_name(&genesis.founder_name)?;
        let cluster = genesis.cluster_id();
        let mut tree = CompactRange::default();
        tree.push(merkle::leaf_hash(&genesis.encode()));
        let founder = AdmittedMember {
            name: genesis.founder_name.clone(),
            witness: false,
            role: Role::Voter,
            since_block: 0,
        };
        Ok(Self {
            cluster,
            height: 0,
            head: Hash32(cluster.0),
            epoch: 1,
            term: 0,
            log_index: 0,
            admitted: BTreeMap::from([(genesis.founder, founder)]),
            left: BTreeMap::new(),
            expelled: BTreeMap::new(),
            fenced: BTreeMap::new(),
            formation: Formation::default(),
            sealed_height: 0,
            sealed_count: 0,
            unsealed: BTreeMap::new(),
            tree,
            nodes: BTreeSet::new(),
            genesis,
        })
    }

    /// Returns the cluster id.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the genesis block.
    pub fn genesis_block(&self) -> &Genesis {
        &self.genesis
    }

    /// Returns the index of the last block, or 0 if there is only the genesis.
    pub fn height(&self) -> u64 {
        self.height
    }

    /// Returns the hash of the last block, or the cluster id if there is none.
    pub fn head(&self) -> Hash32 {
        self.head
    }

    /// Returns the recovery epoch, starting at 1.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the formation.
    pub fn formation(&self) -> &Formation {
        &self.formation
    }

    /// Returns the admitted members.
    pub fn admitted(&self) -> &BTreeMap<MemberId, AdmittedMember> {
        &self.admitted
    }

    /// Returns an admitted member.
    pub fn member(&self, member: &MemberId) -> Option<&AdmittedMember> {
        self.admitted.get(member)
    }

    /// Returns the admitted member with this name.
    pub fn member_by_name(&self, name: &str) -> Option<(&MemberId, &AdmittedMember)> {
        self.admitted.iter().find(|(_, member)| member.name == name)
    }

    /// Returns the role of an admitted member.
    pub fn role(&self, member: &MemberId) -> Option<Role> {
        self.admitted.get(member).map(|member| member.role)
    }

    /// Returns the class of an admitted member.
    pub fn class(&self, member: &MemberId) -> Option<Class> {
        let class = Class::of_flag(self.admitted.get(member)?.witness);
        Some(if self.nodes.contains(member) {
            Class::Node
        } else {
            class
        })
    }

    /// Returns the admitted members of the class `node`.
    pub fn nodes(&self) -> &BTreeSet<MemberId> {
        &self.nodes
    }

    /// Applies one event to the set of nodes.
    pub(crate) fn apply_class(&mut self, event: &Event) {
        match event {
            Event::AdmitNode { member, .. }
            | Event::Access {
                change:
                    AccessChange::Class {
                        member,
                        class: Class::Node,
                    },
                ..
            } => _ = self.nodes.insert(*member),
            Event::Leave { member }
            | Event::Expel { member }
            | Event::Access {
                change: AccessChange::Class { member, .. },
                ..
            } => _ = self.nodes.remove(member),
            Event::Recover { keep, .. } => self.nodes.retain(|member| keep.contains(member)),
            _ => {}
        }
    }

    /// Returns the admitted members whose recorded role votes.
    pub fn voters(&self) -> impl Iterator<Item = MemberId> + '_ {
        self.admitted
            .iter()
            .filter(|(_, member)| member.role.votes())
            .map(|(id, _)| *id)
    }

    /// Returns the members that left voluntarily and have not rejoined.
    pub fn left(&self) -> &BTreeMap<MemberId, Departure> {
        &self.left
    }

    /// Returns the members that an operator has permanently banned.
    pub fn expelled(&self) -> &BTreeMap<MemberId, Departure> {
        &self.expelled
    }

    /// Returns the members that are permanently banned because a recovery excluded them.
    pub fn fenced(&self) -> &BTreeMap<MemberId, Departure> {
        &self.fenced
    }

    /// Returns the membership status of a key.
    pub fn standing(&self, member: &MemberId) -> Standing {
        if let Some(admitted) = self.admitted.get(member) {
            Standing::Admitted(admitted.clone())
        } else if self.expelled.contains_key(member) {
            Standing::Expelled
        } else if let Some(departure) = self.fenced.get(member) {
            Standing::Fenced { epoch: departure.epoch }
        } else if self.left.contains_key(member) {
            Standing::Left
        } else {
            Standing::Unknown
        }
    }

    /// Returns the index of the highest sealed block. Its seal covers all earlier blocks.
    pub fn sealed_height(&self) -> u64 {
        self.sealed_height
    }

    /// Returns the number of blocks that have their own seal.
    pub fn sealed_count(&self) -> u64 {
        self.sealed_count
    }

    /// Returns the index and hash of each block that awaits a seal, oldest first.
    pub fn unsealed(&self) -> impl Iterator<Item = (u64, Hash32)> + '_ {
        self.unsealed.iter().map(|(index, block)| (*index, block.hash))
    }

    /// Returns the members that may sign block `index`, if it awaits a seal.
    pub fn sealers(&self, index: u64) -> Option<&[MemberId]> {
        self.unsealed.get(&index).map(|block| block.admitted.as_slice())
    }

    /// Returns the number of Merkle tree leaves: genesis and all blocks.
    pub fn tree_size(&self) -> u64 {
        self.tree.size()
    }

    /// Returns the Merkle root over genesis and all blocks.
    pub fn tree_root(&self) -> TreeHash {
        self.tree.root()
    }

    /// Builds the next block for `event`, without validating it. Control characters in `reason` become spaces, and it
    /// is truncated to [`super::REASON_BYTES_MAX`].
    pub fn next_block(&self, event: Event, reason: &str, term: u64, log_index: u64, proposed_ms: u64) -> Block {
        let epoch = match &event {
            Event::Recover { epoch, .. } => *epoch,
            _ => self.epoch,
        };
        Block {
            index: self.height + 1,
            prev: self.head,
            event,
            reason: rules::clean_reason(reason),
            epoch,
            term,
            log_index,
            proposed_ms,
        }
    }

    /// Checks that `event` is valid in the current state.
    pub fn check_event(&self, event: &Event) -> Result<(), ChainError> {
        rules::check_event(self, event)
    }

    /// Appends a block. On error the state is unchanged.
    pub fn extend(&mut self, block: &Block) -> Result<(), ChainError> {
        self.check_link(block)?;
        rules::check_event(self, &block.event)?;
        self.apply(block);
        self.height = block.index;
        self.head = block.hash();
        self.epoch = block.epoch;
        self.term = block.term;
        self.log_index = block.log_index;
        self.tree.push(merkle::leaf_hash(&block.encode()));
        let waiting = Unsealed {
            hash: self.head,
            admitted: self.admitted.keys().copied().collect(),
        };
        self.unsealed.insert(self.height, waiting);
        while self.unsealed.len() > UNSEALED_MAX {
            self.unsealed.pop_first();
        }
        Ok(())
    }

    fn check_link(&self, block: &Block) -> Result<(), ChainError> {
        let index = block.index;
        let want = self.height + 1;
        if index != want {
            return Err(ChainError::WrongIndex { want, got: index });
        }
        if block.prev != self.head {
            return Err(ChainError::WrongPrev {
                index,
                want: self.head,
                got: block.prev,
            });
        }
        let recovers = matches!(block.event, Event::Recover { .. });
        let want = if recovers { self.epoch + 1 } else { self.epoch };
        if block.epoch != want {
            return Err(ChainError::WrongEpoch {
                index,
                want,
                got: block.epoch,
            });
        }
        // A recovery may start a new Raft log.
        if !recovers && (block.term < self.term || block.log_index < self.log_index) {
            return Err(ChainError::LogOrder {
                index,
                term: block.term,
                log_index: block.log_index,
            });
        }
        if rules::clean_reason(&block.reason) != block.reason {
            return Err(ChainError::BadReason { index });
        }
        Ok(())
    }

    fn apply(&mut self, block: &Block) {
        self.apply_class(&block.event);
        match &block.event {
            Event::Admit { member, name, .. } | Event::AdmitNode { member, name } => {
                self.left.remove(member);
                let admitted = AdmittedMember {
                    name: name.clone(),
                    witness: matches!(block.event, Event::Admit { witness: true, .. }),
                    role: Role::Worker,
                    since_block: block.index,
                };
                self.admitted.insert(*member, admitted);
            }
            Event::Leave { member } => {
                let departure = self.depart(member, block);
                self.left.insert(*member, departure);
            }
            Event::Expel { member } => {
                let departure = self.depart(member, block);
                self.left.remove(member);
                self.expelled.insert(*member, departure);
            }
            Event::Transition {
                member, to, replaces, ..
            } => {
                self.set_role(member, *to);
                if let Some(replaced) = replaces {
                    self.set_role(replaced, Role::Worker);
                }
            }
            Event::Formation { formation } => self.formation = *formation,
            Event::Level { .. } | Event::Application { .. } | Event::Upgrade { .. } | Event::Access { .. } => {}
            Event::Recover { survivor, keep, .. } => {
                let keep: BTreeSet<_> = keep.iter().collect();
                let fenced: Vec<_> = self.admitted.keys().filter(|id| !keep.contains(id)).copied().collect();
                for member in fenced {
                    let departure = self.depart(&member, block);
                    self.fenced.insert(member, departure);
                }
                for (id, member) in &mut self.admitted {
                    member.role = match (id == survivor, member.witness) {
                        (true, false) => Role::Voter,
                        (true, true) => Role::Witness,
                        (false, _) => Role::Worker,
                    };
                }
            }
        }
    }

    fn set_role(&mut self, member: &MemberId, role: Role) {
        if let Some(member) = self.admitted.get_mut(member) {
            member.role = role;
        }
    }

    fn depart(&mut self, member: &MemberId, block: &Block) -> Departure {
        let name = match (self.admitted.remove(member), self.left.get(member)) {
            (Some(admitted), _) => admitted.name,
            (None, Some(left)) => left.name.clone(),
            (None, None) => String::new(),
        };
        Departure {
            block: block.index,
            epoch: block.epoch,
            name,
            reason: block.reason.clone(),
        }
    }

    /// Verifies a seal against its block and the members admitted as of that block.
    pub fn check_seal(&self, seal: &Seal) -> Result<(), SealError> {
        let index = seal.index;
        if index == 0 || index > self.height {
            return Err(SealError::NoSuchBlock {
                index,
                height: self.height,
            });
        }
        let waiting = self.unsealed.get(&index).ok_or(SealError::NotWaiting { index })?;
        if seal.hash != waiting.hash {
            return Err(SealError::WrongHash {
                index,
                want: waiting.hash,
                got: seal.hash,
            });
        }
        seal.verify(self.cluster, &waiting.admitted)
    }

    /// Verifies a seal and marks its block as sealed. Seals may arrive in any order.
    pub fn seal(&mut self, seal: &Seal) -> Result<(), SealError> {
        self.check_seal(seal)?;
        self.take_seal(seal);
        Ok(())
    }

    /// Mutation hook: accepts a seal without verifying it.
    #[cfg(feature = "mutations")]
    pub(crate) fn seal_blindly(&mut self, seal: &Seal) {
        self.take_seal(seal);
    }

    fn take_seal(&mut self, seal: &Seal) {
        self.unsealed.remove(&seal.index);
        self.sealed_height = self.sealed_height.max(seal.index);
        self.sealed_count += 1;
    }
}

#[cfg(test)]
mod tests;
