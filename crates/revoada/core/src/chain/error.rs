//! Errors of block and seal validation.
//!
//! The messages are copied into [`crate::state::MeshRefusal::Chain`], and so become part of the replicated state.

use crate::id::{Hash32, MemberId};
use crate::key::SignatureError;
use crate::role::Role;

use super::state::Standing;

/// Error appending a block or validating an event.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// An upgrade has no binaries, too many, or a malformed version or architecture.
    #[error("the upgrade has a malformed version or list of binaries")]
    BadUpgrade,
    /// The application's settings are too large, or not printable ASCII.
    #[error("the application's settings are too large or malformed")]
    BadApplication,
    /// The member's class does not allow the event.
    #[error("member {} has the class {class}, and cannot {action}", member.short())]
    WrongClass {
        /// The member.
        member: MemberId,
        /// The member's class.
        class: crate::Class,
        /// The denied action.
        action: &'static str,
    },
    /// A certificate's serial number is malformed, or its subject is too long.
    #[error("the certificate has a malformed serial number, or too long a user name or list of groups")]
    BadCertificate,
    /// The block does not have the next index.
    #[error("the block has index {got}, the next one is {want}")]
    WrongIndex {
        /// Index of the next block.
        want: u64,
        /// Index of the rejected block.
        got: u64,
    },
    /// The block does not link to the chain head.
    #[error("block {index} follows {got}, the block before it is {want}")]
    WrongPrev {
        /// Index of the rejected block.
        index: u64,
        /// Hash of the previous block.
        want: Hash32,
        /// The `prev` hash in the rejected block.
        got: Hash32,
    },
    /// The block has the wrong epoch.
    #[error("block {index} is of epoch {got}, want {want}")]
    WrongEpoch {
        /// Index of the rejected block.
        index: u64,
        /// The expected epoch.
        want: u64,
        /// The block's epoch.
        got: u64,
    },
    /// The block's Raft log position is before that of the previous block.
    #[error("block {index} comes from term {term}, log index {log_index}, before that of the block it follows")]
    LogOrder {
        /// Index of the rejected block.
        index: u64,
        /// The block's term.
        term: u64,
        /// The block's log index.
        log_index: u64,
    },
    /// The reason is too long or contains control characters.
    #[error(
        "the reason of block {index} is longer than {} bytes or holds control characters",
        super::REASON_BYTES_MAX
    )]
    BadReason {
        /// Index of the rejected block.
        index: u64,
    },
    /// A member's name has a dot, which engenho 0.4.0 would reject.
    #[error(
        "a member's name can have dots only from format level 7, and the cluster's level is {level}: choose another \
         --name, or run `engenho upgrade finalize` first"
    )]
    DottedName {
        /// The cluster's format level.
        level: u32,
    },
    /// A member's name is not a DNS name.
    #[error("{name:?} is no member name: want 1 to 63 lower-case letters, digits, and inner hyphens and dots")]
    BadName {
        /// The rejected name, truncated to 80 characters.
        name: String,
    },
    /// The name is in use.
    #[error("the name {name} is already that of member {member}")]
    NameTaken {
        /// The name.
        name: String,
        /// The member that has the name.
        member: MemberId,
    },
    /// The key is already admitted, or permanently banned.
    #[error("member {member} cannot be admitted: it is {standing}")]
    NotAdmissible {
        /// The key.
        member: MemberId,
        /// The key's membership status.
        standing: Standing,
    },
    /// The cluster has the maximum number of members.
    #[error("the cluster has {} members, the most there can be", super::MEMBERS_MAX)]
    TooManyMembers,
    /// The event refers to a key that is not admitted.
    #[error("member {member} is {standing}, not admitted")]
    NotAdmitted {
        /// The key.
        member: MemberId,
        /// The key's membership status.
        standing: Standing,
    },
    /// The transition starts from a role that the member does not have.
    #[error("member {member} is a {recorded}, the transition says {claimed}")]
    WrongRole {
        /// The member.
        member: MemberId,
        /// The role recorded in the chain.
        recorded: Role,
        /// The role given in the event.
        claimed: Role,
    },
    /// The transition changes nothing.
    #[error("member {member} is a {role} already")]
    NoChange {
        /// The member.
        member: MemberId,
        /// The member's role.
        role: Role,
    },
    /// Only a member admitted as a witness may become a witness, and it may not become a full voter.
    #[error("member {member} cannot become a {role}: admitted as witness: {witness}")]
    WitnessRole {
        /// The member.
        member: MemberId,
        /// The rejected role.
        role: Role,
        /// True if the member was admitted as a witness.
        witness: bool,
    },
    /// The replaced member does not vote, or the new role does not.
    #[error("member {member} as a {role} cannot replace {replaced}: both must vote, and differ")]
    BadReplacement {
        /// The member whose role changes.
        member: MemberId,
        /// The member's new role.
        role: Role,
        /// The member to be replaced.
        replaced: MemberId,
    },
    /// No voter would remain.
    #[error("without member {member} the cluster has no voter")]
    LastVoter {
        /// The last voter.
        member: MemberId,
    },
    /// The formation is out of range.
    #[error("a formation has 1, 3, 5 or 7 voters and up to 7 standbys")]
    BadFormation,
    /// The list of kept members is not sorted, has duplicates or lacks the survivor.
    #[error("the members kept by a recovery must be sorted, distinct and include the survivor {survivor}")]
    BadKeep {
        /// The survivor.
        survivor: MemberId,
    },
    /// A block that should record a recovery records another event.
    #[error("block {index} records no recovery")]
    NotRecovery {
        /// Index of the block.
        index: u64,
    },
    /// The survivor's signature is invalid.
    #[error("the recovery is not signed by its survivor")]
    RecoverSignature(#[source] SignatureError),
}

/// Error verifying a seal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    /// There is no such block.
    #[error("there is no block {index} to seal: the height is {height}")]
    NoSuchBlock {
        /// Index of the seal.
        index: u64,
        /// Height of the chain.
        height: u64,
    },
    /// The block is already sealed, or the seal came too late.
    #[error("block {index} is not waiting for a seal: it has one, or too many blocks followed it")]
    NotWaiting {
        /// Index of the seal.
        index: u64,
    },
    /// The seal is for another block at the same index.
    #[error("the seal of block {index} is for {got}, the block is {want}")]
    WrongHash {
        /// Index of the seal.
        index: u64,
        /// Hash of the block.
        want: Hash32,
        /// The hash in the seal.
        got: Hash32,
    },
    /// Too few members signed.
    #[error("the seal of block {index} has {got} signatures, want {want}")]
    NoQuorum {
        /// Index of the seal.
        index: u64,
        /// Signatures required.
        want: usize,
        /// Signatures present.
        got: usize,
    },
    /// The seal has more signatures than allowed.
    #[error(
        "the seal of block {index} has {got} signatures, at most {} fit",
        super::SEAL_SIGNATURES_MAX
    )]
    TooMany {
        /// Index of the seal.
        index: u64,
        /// Signatures present.
        got: usize,
    },
    /// The signatures are not sorted by member, or a member signed twice.
    #[error("the signatures of the seal of block {index} are not sorted by member, each once")]
    NotSorted {
        /// Index of the seal.
        index: u64,
    },
    /// A signer was not admitted when the block was appended.
    #[error("{member} signed the seal of block {index} without being admitted")]
    NotAdmitted {
        /// Index of the seal.
        index: u64,
        /// The signer.
        member: MemberId,
    },
    /// A signature is invalid.
    #[error("the seal of block {index} is forged or damaged")]
    Signature {
        /// Index of the seal.
        index: u64,
        /// The verification error, which identifies the signer.
        #[source]
        source: SignatureError,
    },
}
