//! Validation rules: the events that are allowed in each chain state.

use crate::class::Class;
use crate::command::Hold;
use crate::formation::Formation;
use crate::id::{ClusterId, Hash32, MemberId};
use crate::key::{self, SecretKey};
use crate::role::Role;

use super::access::AccessChange;
use super::block::{Block, Event};
use super::error::ChainError;
use super::state::{AdmittedMember, ChainState, Standing};

/// Maximum length of a block's reason, in bytes.
pub const REASON_BYTES_MAX: usize = 1024;

/// Maximum number of members in a cluster.
pub const MEMBERS_MAX: usize = 5000;

/// Maximum number of voters, and of standbys, in a formation.
const FORMATION_MAX: u8 = 7;

const RECOVER_CONTEXT: &str = "engenho 2026 chain recover v1";

/// Returns true if `name` is a lower-case DNS label (RFC 1123).
pub fn is_dns_label(name: &str) -> bool {
    let inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&name.len()) && name.bytes().all(inner) && !name.starts_with('-') && !name.ends_with('-')
}

/// Returns true if `name` is a valid member name: DNS labels with dots between them. It has at most 63 bytes, because
/// it is also the value of its Node's label `kubernetes.io/hostname`.
pub fn is_member_name(name: &str) -> bool {
    name.len() <= 63 && name.split('.').all(is_dns_label)
}

/// Checks that all members of a cluster at a format level accept a valid name.
pub fn check_name_level(name: &str, level: u32) -> Result<(), ChainError> {
    match name.contains('.') && !crate::format::has_custody(level) {
        true => Err(ChainError::DottedName { level }),
        false => Ok(()),
    }
}

pub(super) fn check_name(name: &str) -> Result<(), ChainError> {
    if is_member_name(name) {
        Ok(())
    } else {
        Err(ChainError::BadName {
            name: name.chars().take(80).collect(),
        })
    }
}

/// Sanitizes a reason for a block: no control characters, and at most [`REASON_BYTES_MAX`] bytes.
pub(super) fn clean_reason(reason: &str) -> String {
    let mut clean: String = reason.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    clean.truncate(clean.floor_char_boundary(REASON_BYTES_MAX));
    clean
}

/// Returns the message that the survivor of a recovery signs: the cluster, the new epoch, the height and head before
/// the recovery, and the kept members (sorted), in Borsh.
pub fn recover_message(cluster: ClusterId, epoch: u64, height: u64, head: Hash32, keep: &[MemberId]) -> Vec<u8> {
    borsh::to_vec(&(cluster, epoch, height, head, keep)).expect("encoding to memory cannot fail")
}

/// Creates the signed event that recovers `state` with the owner of `key` as the survivor. `keep` and the survivor stay
/// admitted.
pub fn sign_recover(key: &SecretKey, state: &ChainState, keep: impl IntoIterator<Item = MemberId>) -> Event {
    let survivor = key.member_id();
    let mut keep: Vec<_> = keep.into_iter().chain([survivor]).collect();
    keep.sort();
    keep.dedup();
    let epoch = state.epoch() + 1;
    let message = recover_message(state.cluster(), epoch, state.height(), state.head(), &keep);
    Event::Recover {
        epoch,
        survivor,
        keep,
        signature: key.sign(RECOVER_CONTEXT, &message),
    }
}

pub(super) fn check_event(state: &ChainState, event: &Event) -> Result<(), ChainError> {
    match event {
        Event::Admit { member, name, .. } | Event::AdmitNode { member, name } => check_admit(state, member, name),
        Event::Access { change, by } => check_access(state, change, by),
        Event::Leave { member } => {
            admitted(state, member)?;
            check_voter_left(state, member)
        }
        // A member that has left can be banned too.
        Event::Expel { member } => match state.standing(member) {
            Standing::Admitted(_) => check_voter_left(state, member),
            Standing::Left => Ok(()),
            standing => Err(ChainError::NotAdmitted {
                member: *member,
                standing,
            }),
        },
        Event::Transition {
            member,
            from,
            to,
            replaces,
        } => check_transition(state, member, *from, *to, replaces.as_ref()),
        Event::Formation { formation } => check_formation(formation),
        Event::Application { config } if !config.is_well_formed() => Err(ChainError::BadApplication),
        Event::Level { .. } | Event::Application { .. } => Ok(()),
        Event::Upgrade { step } if !step.is_well_formed() => Err(ChainError::BadUpgrade),
        Event::Upgrade { step } => step
            .member()
            .map_or(Ok(()), |member| admitted(state, &member).map(drop)),
        Event::Recover {
            epoch,
            survivor,
            keep,
            signature,
        } => {
            if *epoch != state.epoch() + 1 {
                let index = state.height() + 1;
                return Err(ChainError::WrongEpoch {
                    index,
                    want: state.epoch() + 1,
                    got: *epoch,
                });
            }
            require(state, survivor, "recover the cluster", |class| class != Class::Node)?;
            keep.iter().try_for_each(|member| admitted(state, member).map(|_| ()))?;
            check_recover_signature(
                state.cluster(),
                *epoch,
                state.height(),
                state.head(),
                survivor,
                keep,
                signature,
            )
        }
    }
}

/// Verifies a recovery block without the blocks before it. `block` claims that the cluster moved to a newer epoch, from
/// a point that `state` may not have reached or may have diverged from. The claim is valid if a member admitted in
/// `state` signed it. A member that was offline uses this to learn whether it was kept or fenced.
pub fn verify_recovery(block: &Block, state: &ChainState) -> Result<(), ChainError> {
    let Event::Recover {
        epoch,
        survivor,
        keep,
        signature,
    } = &block.event
    else {
        return Err(ChainError::NotRecovery { index: block.index });
    };
    if *epoch <= state.epoch() || block.epoch != *epoch {
        let want = state.epoch() + 1;
        return Err(ChainError::WrongEpoch {
            index: block.index,
            want,
            got: block.epoch,
        });
    }
    require(state, survivor, "recover the cluster", |class| class != Class::Node)?;
    let height = block.index.saturating_sub(1);
    check_recover_signature(state.cluster(), *epoch, height, block.prev, survivor, keep, signature)
}

fn check_recover_signature(
    cluster: ClusterId,
    epoch: u64,
    height: u64,
    head: Hash32,
    survivor: &MemberId,
    keep: &[MemberId],
    signature: &[u8; 64],
) -> Result<(), ChainError> {
    if !keep.is_sorted_by(|a, b| a < b) || keep.binary_search(survivor).is_err() {
        return Err(ChainError::BadKeep { survivor: *survivor });
    }
    let message = recover_message(cluster, epoch, height, head, keep);
    key::verify(*survivor, RECOVER_CONTEXT, &message, signature).map_err(ChainError::RecoverSignature)
}

fn admitted<'a>(state: &'a ChainState, member: &MemberId) -> Result<&'a AdmittedMember, ChainError> {
    let missing = || ChainError::NotAdmitted {
        member: *member,
        standing: state.standing(member),
    };
    state.member(member).ok_or_else(missing)
}

/// Checks that a member is admitted, and that its class allows `action`.
fn require(
    state: &ChainState,
    member: &MemberId,
    action: &'static str,
    allows: fn(Class) -> bool,
) -> Result<(), ChainError> {
    admitted(state, member)?;
    match state.class(member).filter(|class| !allows(*class)) {
        Some(class) => Err(ChainError::WrongClass {
            member: *member,
            class,
            action,
        }),
        None => Ok(()),
    }
}

fn check_access(state: &ChainState, change: &AccessChange, by: &MemberId) -> Result<(), ChainError> {
    if let AccessChange::Hold { member, hold } = change {
        admitted(state, member)?;
        // Any member may drain itself, which it must do before it leaves.
        if member == by && *hold == Some(Hold::Drained) {
            return Ok(());
        }
    }
    require(state, by, "change who has access", |class| class == Class::Control)?;
    if !change.is_well_formed() {
        return Err(ChainError::BadCertificate);
    }
    let AccessChange::Class { member, class } = change else {
        return Ok(());
    };
    require(state, member, "change its class", |class| class != Class::Witness)?;
    match (class, admitted(state, member)?.role) {
        (Class::Witness, _) => require(state, member, "become a witness", |_| false),
        (Class::Node, recorded) if recorded.is_replica() => Err(ChainError::WrongRole {
            member: *member,
            recorded,
            claimed: Role::Worker,
        }),
        _ => Ok(()),
    }
}

fn check_admit(state: &ChainState, member: &MemberId, name: &str) -> Result<(), ChainError> {
    check_name(name)?;
    match state.standing(member) {
        Standing::Unknown | Standing::Left => {}
        standing => {
            return Err(ChainError::NotAdmissible {
                member: *member,
                standing,
            });
        }
    }
    if let Some((owner, _)) = state.member_by_name(name) {
        return Err(ChainError::NameTaken {
            name: name.to_owned(),
            member: *owner,
        });
    }
    if state.admitted().len() >= MEMBERS_MAX {
        return Err(ChainError::TooManyMembers);
    }
    Ok(())
}

fn check_voter_left(state: &ChainState, without: &MemberId) -> Result<(), ChainError> {
    match state.voters().any(|voter| voter != *without) {
        true => Ok(()),
        false => Err(ChainError::LastVoter { member: *without }),
    }
}

fn check_transition(
    state: &ChainState,
    member: &MemberId,
    from: Role,
    to: Role,
    replaces: Option<&MemberId>,
) -> Result<(), ChainError> {
    require(state, member, "hold a replica", |class| class != Class::Node)?;
    let current = admitted(state, member)?;
    if current.role != from {
        return Err(ChainError::WrongRole {
            member: *member,
            recorded: current.role,
            claimed: from,
        });
    }
    if from == to {
        return Err(ChainError::NoChange {
            member: *member,
            role: to,
        });
    }
    if to.votes() && (to == Role::Witness) != current.witness {
        return Err(ChainError::WitnessRole {
            member: *member,
            role: to,
            witness: current.witness,
        });
    }
    if let Some(replaced) = replaces {
        let votes = admitted(state, replaced)?.role.votes();
        if !votes || !to.votes() || replaced == member {
            return Err(ChainError::BadReplacement {
                member: *member,
                role: to,
                replaced: *replaced,
            });
        }
    }
    if to.votes() {
        Ok(())
    } else {
        check_voter_left(state, member)
    }
}

fn check_formation(formation: &Formation) -> Result<(), ChainError> {
    let voters = formation.voters.is_none_or(|n| n % 2 == 1 && n <= FORMATION_MAX);
    let standbys = formation.standbys.is_none_or(|n| n <= FORMATION_MAX);
    if voters && standbys {
        Ok(())
    } else {
        Err(ChainError::BadFormation)
    }
}
