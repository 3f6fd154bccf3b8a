//! Detection of running members of an older release, before this member opens its data.

use std::net::SocketAddr;

use futures_util::{StreamExt, stream};
use revoada_core::MemberId;
use revoada_core::format::{self, UPGRADE_PATHS};
use revoada_core::key::SecretKey;
use revoada_mesh::quic::peer_version;
use revoada_mesh::wire::Hello;
use revoada_mesh::{AddressBook, Identity, LocalHello};

use crate::member::MemberStatus;
use crate::membership::MembershipView;

/// Maximum number of addresses that are dialled at once. Each takes a socket.
const DIALS_MAX: usize = 128;

/// A running member that this build does not run beside.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{name} runs engenho {version}, and this release runs beside 0.4.0 and later only, so nothing was changed: {UPGRADE_PATHS}"
)]
pub struct OlderMember {
    /// The member's name.
    pub name: String,
    /// Its release.
    pub version: String,
}

impl OlderMember {
    /// Returns the first of these members that runs an older release.
    pub fn among<'a>(members: impl IntoIterator<Item = &'a MemberStatus>) -> Option<Self> {
        let mut alive = members.into_iter().filter(|member| member.state == "alive");
        let older = alive.find(|member| format::is_older_release(&member.version))?;
        Some(Self {
            name: older.name.clone(),
            version: older.version.clone(),
        })
    }
}

/// Fails if a member of an older release answers at its addresses in `book`, or at one of `given`. It writes nothing.
///
/// A member that is out of reach now is refused when it connects.
pub async fn check(
    key: &SecretKey,
    view: &MembershipView,
    book: &AddressBook,
    given: &[SocketAddr],
    version: &str,
    now_ms: u64,
) -> Result<(), OlderMember> {
    let local = LocalHello {
        cluster: view.chain().cluster(),
        epoch: view.version().epoch,
        name: String::new(),
        version: version.to_owned(),
        addresses: Vec::new(),
    };
    let hello = Hello::new(local, now_ms, now_ms);
    let identity = Identity::from_secret(key.expose_bytes());
    let ask = async |peer: MemberId, name: String, address: SocketAddr| {
        let version = peer_version(&identity, peer, address, &hello).await.ok()?;
        format::is_older_release(&version).then_some(OlderMember { name, version })
    };
    let mut dials = Vec::new();
    for (peer, member) in view.chain().admitted() {
        if *peer != key.member_id() {
            let addresses = [book.candidates(*peer), given.to_vec()].concat();
            dials.extend(
                addresses
                    .into_iter()
                    .map(|address| ask(*peer, member.name.to_string(), address)),
            );
        }
    }
    let mut answers = stream::iter(dials).buffer_unordered(DIALS_MAX);
    while let Some(answer) = answers.next().await {
        if let Some(older) = answer {
            return Err(older);
        }
    }
    Ok(())
}
