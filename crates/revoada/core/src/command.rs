//! Commands in the Raft log, and their encoding.
//!
//! An entry is one version byte followed by postcard. Every enum here is append-only, because the position of a variant
//! is its encoding: never reorder, remove or redefine a variant or field, and add new variants at the end. Any other
//! change needs a new [`COMMAND_VERSION`].

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::chain::{AccessChange, ApplicationConfig, Genesis, Seal, UpgradeStep};
use crate::formation::Formation;
use crate::id::{Hash32, MemberId};
use crate::role::Role;
use crate::transition::{Phase, TransitionSpec};

/// First byte of every encoded command.
pub const COMMAND_VERSION: u8 = 1;

/// Maximum size of an encoded command. Fits several Kubernetes objects of the maximum size.
pub const COMMAND_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Unique id of a request, used to deduplicate retried commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId {
    /// The proposing member.
    pub origin: MemberId,
    /// Boot id of that member: larger than in every earlier run (a persisted counter, or the start time).
    pub boot: u64,
    /// Sequence number within the boot, ascending from 1. Gaps are allowed.
    pub seq: u64,
}

impl RequestId {
    /// Returns the id `count` sequence numbers after this one.
    #[must_use]
    pub const fn after(self, count: u64) -> Self {
        Self {
            seq: self.seq.saturating_add(count),
            ..self
        }
    }
}

/// One log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// A change to the mesh state.
    Mesh {
        /// Id for deduplication.
        request: RequestId,
        /// Wall clock of the proposer, milliseconds since the Unix epoch.
        at_ms: u64,
        /// The member on whose behalf the command is proposed.
        by: MemberId,
        /// The change.
        command: MeshCommand,
    },
    /// A payload for the application.
    App {
        /// Id for deduplication.
        request: RequestId,
        /// Fencing term: the command is rejected unless it is committed in exactly this term.
        fence: Option<u64>,
        /// Opaque to this crate.
        payload: Bytes,
    },
}

/// A change to the mesh state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MeshCommand {
    /// The first entry of a cluster.
    Found {
        /// The genesis block, whose hash is the cluster id.
        genesis: Genesis,
    },
    /// Admits a key that presented a ticket's secret.
    Admit {
        /// Key of the joining member.
        member: MemberId,
        /// Requested name, a DNS label.
        name: String,
        /// True to join as a witness.
        witness: bool,
        /// Hash of the presented secret.
        secret_hash: Hash32,
    },
    /// Removes a member at its own request. The member must no longer be a replica.
    Leave {
        /// The leaving member.
        member: MemberId,
    },
    /// Bans a key permanently. The member must no longer be a replica.
    Expel {
        /// The member to expel.
        member: MemberId,
        /// Human-readable reason.
        reason: String,
    },
    /// Registers a join ticket.
    IssueTicket {
        /// Hash of the ticket's secret.
        secret_hash: Hash32,
        /// Expiry time, in milliseconds since the Unix epoch.
        expires_ms: u64,
        /// Maximum number of members that the ticket admits.
        uses: u32,
        /// True if the ticket admits only witnesses.
        witness: bool,
    },
    /// Revokes all tickets.
    RevokeTickets,
    /// Sets the formation (target number of voters and standbys).
    SetFormation {
        /// The new formation.
        formation: Formation,
    },
    /// Sets or clears a member's hold. Appends no block; level 3 uses [`AccessChange::Hold`].
    Hold {
        /// The member.
        member: MemberId,
        /// The new hold; `None` clears it.
        hold: Option<Hold>,
    },
    /// Starts a role transition. Rejected while another is in flight.
    BeginTransition {
        /// The requested role change.
        spec: TransitionSpec,
    },
    /// Advances the in-flight transition to a later phase.
    AdvanceTransition {
        /// Transition id.
        id: u64,
        /// The phase reached.
        phase: Phase,
    },
    /// Aborts the in-flight transition.
    AbortTransition {
        /// Transition id.
        id: u64,
        /// Human-readable reason.
        reason: String,
    },
    /// Records a quorum of signatures for a block.
    Seal {
        /// The seal.
        seal: Seal,
    },
    /// Recovers from permanent quorum loss, with one survivor as the only voter.
    Recover {
        /// The new epoch.
        epoch: u64,
        /// The surviving member.
        survivor: MemberId,
        /// Members that stay admitted, sorted, including the survivor.
        keep: Vec<MemberId>,
        /// The survivor's signature, see [`crate::chain::recover_message`].
        #[serde(with = "crate::chain::hex64")]
        signature: [u8; 64],
    },
    /// Raises the format level. Proposed only when every member supports the new level.
    RaiseLevel {
        /// The new level.
        level: u32,
    },
    /// Records a step of a rolling upgrade. Requires format level 2.
    Upgrade {
        /// The step.
        #[serde(with = "as_borsh")]
        step: UpgradeStep,
        /// Human-readable reason.
        reason: String,
    },
    /// Changes a class or a hold, or issues or revokes a ticket or a certificate. Requires format level 3.
    Access {
        /// The change.
        #[serde(with = "as_borsh")]
        change: AccessChange,
        /// Human-readable reason.
        reason: String,
    },
    /// [`MeshCommand::SetFormation`] with a reason for its block. Requires format level 3.
    SetFormationFor {
        /// The new formation.
        formation: Formation,
        /// Human-readable reason.
        reason: String,
    },
    /// Sets or raises the application's version. Requires format level 5.
    RaiseApplication {
        /// The new version, with its settings.
        config: ApplicationConfig,
        /// Human-readable reason.
        reason: String,
    },
}

/// Serde adapter that encodes a value as its Borsh bytes, because postcard cannot read tagged enums.
mod as_borsh {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        value: &impl borsh::BorshSerialize,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&borsh::to_vec(value).map_err(serde::ser::Error::custom)?)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>, T: borsh::BorshDeserialize>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        borsh::from_slice(&Vec::<u8>::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

impl MeshCommand {
    /// Returns the command's name for logs and metrics.
    pub const fn kind(&self) -> &'static str {
        match self {
            MeshCommand::Found { .. } => "found",
            MeshCommand::Admit { .. } => "admit",
            MeshCommand::Leave { .. } => "leave",
            MeshCommand::Expel { .. } => "expel",
            MeshCommand::IssueTicket { .. } => "issue-ticket",
            MeshCommand::RevokeTickets => "revoke-tickets",
            MeshCommand::SetFormation { .. } | MeshCommand::SetFormationFor { .. } => "set-formation",
            MeshCommand::Hold { .. } => "hold",
            MeshCommand::BeginTransition { .. } => "begin-transition",
            MeshCommand::AdvanceTransition { .. } => "advance-transition",
            MeshCommand::AbortTransition { .. } => "abort-transition",
            MeshCommand::Seal { .. } => "seal",
            MeshCommand::Recover { .. } => "recover",
            MeshCommand::RaiseLevel { .. } => "raise-level",
            MeshCommand::Upgrade { .. } => "upgrade",
            MeshCommand::Access { .. } => "access",
            MeshCommand::RaiseApplication { .. } => "raise-application",
        }
    }
}

/// An operator's constraint on a member's role. It applies until it is cleared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, BorshSerialize, BorshDeserialize)]
#[serde(rename_all = "camelCase")]
pub enum Hold {
    /// The member loses its replica and is not promoted to any role.
    Drained,
    /// `Voter` (or `Witness` for a witness): preferred as a voter. `Standby`: preferred as a standby, and never a
    /// voter. `Worker`: no replica.
    Pinned(Role),
}

/// Error encoding or decoding a command, outcome or snapshot.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The value exceeds the size limit.
    #[error("{what} is too large: {bytes} bytes, the limit is {bytes_max}")]
    TooLarge {
        /// Name of the value's type.
        what: &'static str,
        /// Size in bytes.
        bytes: usize,
        /// Size limit in bytes.
        bytes_max: usize,
    },
    /// Unknown version byte: written by a newer engenho, or by another program.
    #[error("{what} has version {version}, but this build supports version {known}: upgrade engenho")]
    Version {
        /// Name of the value's type.
        what: &'static str,
        /// The version found.
        version: u8,
        /// The version that this build supports.
        known: u8,
    },
    /// The value is truncated or corrupt, or has trailing bytes.
    #[error("failed to decode {what}: {reason}")]
    Damaged {
        /// Name of the value's type.
        what: &'static str,
        /// Description of the corruption.
        reason: String,
    },
}

impl Command {
    /// Encodes the command as a log entry.
    pub fn encode(&self) -> Result<Bytes, CodecError> {
        encode("command", COMMAND_VERSION, COMMAND_BYTES_MAX, self)
    }

    /// Decodes the output of [`Command::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        decode("command", COMMAND_VERSION, COMMAND_BYTES_MAX, bytes)
    }

    /// Returns the id used for deduplication.
    pub const fn request(&self) -> &RequestId {
        match self {
            Command::Mesh { request, .. } | Command::App { request, .. } => request,
        }
    }
}

/// Encodes a value as a version byte followed by postcard, within a size limit.
pub(crate) fn encode<T: Serialize>(
    what: &'static str,
    version: u8,
    bytes_max: usize,
    value: &T,
) -> Result<Bytes, CodecError> {
    let damaged = |error: postcard::Error| CodecError::Damaged {
        what,
        reason: error.to_string(),
    };
    let bytes = postcard::to_extend(value, vec![version]).map_err(damaged)?;
    if bytes.len() > bytes_max {
        return Err(CodecError::TooLarge {
            what,
            bytes: bytes.len(),
            bytes_max,
        });
    }
    Ok(bytes.into())
}

/// Decodes the output of [`encode`]. Trailing bytes are an error.
pub(crate) fn decode<T: DeserializeOwned>(
    what: &'static str,
    known: u8,
    bytes_max: usize,
    bytes: &[u8],
) -> Result<T, CodecError> {
    if bytes.len() > bytes_max {
        return Err(CodecError::TooLarge {
            what,
            bytes: bytes.len(),
            bytes_max,
        });
    }
    let damaged = |reason: String| CodecError::Damaged { what, reason };
    let (version, body) = bytes
        .split_first()
        .ok_or_else(|| damaged("the input is empty".to_owned()))?;
    if *version != known {
        return Err(CodecError::Version {
            what,
            version: *version,
            known,
        });
    }
    let (value, rest) = postcard::take_from_bytes(body).map_err(|error| damaged(error.to_string()))?;
    if !rest.is_empty() {
        return Err(damaged(format!("{} trailing bytes", rest.len())));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn request() -> RequestId {
        RequestId {
            origin: MemberId([7; 32]),
            boot: 3,
            seq: 9,
        }
    }

    fn mesh(command: MeshCommand) -> Command {
        Command::Mesh {
            request: request(),
            at_ms: 1_700_000_000_000,
            by: MemberId([1; 32]),
            command,
        }
    }

    #[test]
    fn commands_round_trip() {
        let id = MemberId([2; 32]);
        let spec = TransitionSpec {
            member: id,
            from: Role::Worker,
            to: Role::Voter,
            replaces: Some(MemberId([3; 32])),
            reason: "voter is dead".into(),
        };
        let genesis = Genesis {
            founder: id,
            founder_name: "n1".into(),
            created_ms: 5,
            salt: Hash32([4; 32]),
        };
        let commands = [
            MeshCommand::Found { genesis },
            MeshCommand::Admit {
                member: id,
                name: "n2".into(),
                witness: true,
                secret_hash: Hash32([5; 32]),
            },
            MeshCommand::IssueTicket {
                secret_hash: Hash32([5; 32]),
                expires_ms: 9,
                uses: 2,
                witness: false,
            },
            MeshCommand::RevokeTickets,
            MeshCommand::SetFormation {
                formation: Formation {
                    voters: Some(3),
                    ..Formation::default()
                },
            },
            MeshCommand::Hold {
                member: id,
                hold: Some(Hold::Pinned(Role::Standby)),
            },
            MeshCommand::BeginTransition { spec },
            MeshCommand::AdvanceTransition {
                id: 4,
                phase: Phase::Joint,
            },
            MeshCommand::Seal {
                seal: Seal {
                    index: 1,
                    hash: Hash32([6; 32]),
                    signatures: Vec::new(),
                },
            },
            MeshCommand::Recover {
                epoch: 2,
                survivor: id,
                keep: vec![id],
                signature: [9; 64],
            },
        ];
        for command in commands.map(mesh) {
            assert_eq!(Command::decode(&command.encode().unwrap()), Ok(command));
        }
    }

    /// The encoding is stored on disk and sent to peers, so it must not change.
    #[test]
    fn command_encoding_is_stable() {
        let app = Command::App {
            request: request(),
            fence: Some(300),
            payload: Bytes::from_static(b"hi"),
        };
        let origin = "07".repeat(32);
        assert_eq!(
            data_encoding::HEXLOWER.encode(&app.encode().unwrap()),
            format!("0101{origin}030901ac02026869")
        );
        let advance = mesh(MeshCommand::AdvanceTransition {
            id: 4,
            phase: Phase::Committed,
        });
        let by = "01".repeat(32);
        assert_eq!(
            data_encoding::HEXLOWER.encode(&advance.encode().unwrap()),
            format!("0100{origin}030980d095ffbc31{by}090404"),
        );
    }

    #[test]
    fn codec_checks_size_and_version() {
        let payload = Bytes::from(vec![0; COMMAND_BYTES_MAX]);
        let large = Command::App {
            request: request(),
            fence: None,
            payload,
        };
        assert!(matches!(large.encode(), Err(CodecError::TooLarge { .. })));
        let bytes = mesh(MeshCommand::RevokeTickets).encode().unwrap();
        let mut newer = bytes.to_vec();
        newer[0] = 2;
        assert_eq!(
            Command::decode(&newer),
            Err(CodecError::Version {
                what: "command",
                version: 2,
                known: 1
            })
        );
        let mut longer = bytes.to_vec();
        longer.push(0);
        assert!(matches!(Command::decode(&longer), Err(CodecError::Damaged { .. })));
        for cut in 0..bytes.len() {
            assert!(Command::decode(&bytes[..cut]).is_err());
        }
    }

    proptest! {
        #[test]
        fn decoding_garbage_never_panics(mut bytes in proptest::collection::vec(any::<u8>(), 0..300), ours: bool) {
            if ours && !bytes.is_empty() {
                bytes[0] = COMMAND_VERSION;
            }
            if let Ok(command) = Command::decode(&bytes) {
                prop_assert_eq!(Command::decode(&command.encode().unwrap()), Ok(command));
            }
        }
    }
}
