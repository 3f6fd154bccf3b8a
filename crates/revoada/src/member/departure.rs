//! Departure of this member: it left or was expelled.
//!
//! Peers disconnect such a member at once, so its membership view usually lacks the block that removed it. The departure
//! is therefore stored in a file of its own, from which a later start learns of it without a peer.

use std::path::Path;
use std::sync::Arc;

use revoada_core::MemberId;
use revoada_core::chain::Standing;
use revoada_log::Disk;

use super::trust::EpochClaim;
use super::{Member, Shared};
use crate::membership::MembershipView;

/// Name of the file in the data directory.
const FILE: &str = "departed";

/// Maximum size of the file.
const FILE_BYTES_MAX: u64 = 256;

/// Advice for a member that cannot go on with its key. Moving the data directory would also move the volumes in it.
pub(super) const REJOIN: &str = "run `engenho reset --archive`, which keeps volumes, and join with a new ticket";

/// The reason why a member is no longer admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Departure {
    /// It ran `engenho leave`.
    Left,
    /// Another member expelled it.
    Expelled,
}

impl Departure {
    /// Returns the departure of `me` that `view` or the data directory records.
    pub fn load(disk: &dyn Disk, data_dir: &Path, me: MemberId, view: &MembershipView) -> Option<Self> {
        // Without a readable file, the peers' refusals end the member.
        let stored = revoada_log::read_file(disk, &data_dir.join(FILE), FILE_BYTES_MAX);
        let stored = stored.ok().flatten().unwrap_or_default();
        let is_stored = |departure: &Self| stored == departure.record(me, view.version().epoch).as_bytes();
        Self::in_view(me, view).or_else(|| [Self::Left, Self::Expelled].into_iter().find(is_stored))
    }

    pub(super) fn in_view(me: MemberId, view: &MembershipView) -> Option<Self> {
        match view.chain().standing(&me) {
            Standing::Left => Some(Self::Left),
            Standing::Expelled => Some(Self::Expelled),
            _ => None,
        }
    }

    /// Returns the content of the file. It names the key and the epoch, so it does not apply after a join or a restore.
    fn record(self, me: MemberId, epoch: u64) -> String {
        match self {
            Self::Left => format!("{me} left in epoch {epoch}\n"),
            Self::Expelled => format!("{me} was expelled in epoch {epoch}\n"),
        }
    }

    /// Returns the operator's message: what happened, and the way back.
    pub fn message(self, view: &MembershipView) -> String {
        let what = match self {
            Self::Left => "has left",
            Self::Expelled => "was expelled from",
        };
        let cluster = view.chain().cluster().short();
        format!("this member {what} cluster {cluster}, and its key is no longer admitted: {REJOIN}")
    }
}

impl Shared {
    /// Halts this member and stores the reason. Only the first call has an effect.
    pub(super) async fn record_departure(&self, departure: Departure) {
        let is_first = |known: &mut Option<Departure>| known.is_none() && known.replace(departure).is_none();
        if !self.faults.departure.send_if_modified(is_first) {
            return;
        }
        let view = self.trust.membership_view();
        let reason = departure.message(&view);
        match departure {
            Departure::Expelled => self.halt(reason),
            Departure::Left => {
                tracing::info!("this member has left the cluster");
                self.faults.set_halted(reason);
            }
        }
        let (disk, path) = (Arc::clone(&self.options.disk), self.options.dir.join(FILE));
        let record = departure.record(self.me, view.version().epoch);
        let stored =
            crate::blocking::run_unwinding(move || revoada_log::write_file(&*disk, &path, record.as_bytes())).await;
        if let Some(Err(error)) = stored {
            tracing::warn!(%error, "failed to store this member's departure");
        }
    }
}

impl Member {
    /// Returns whether this member knows that it has left, was expelled or is fenced. A restart cannot change that.
    pub fn is_removed(&self) -> bool {
        self.shared.faults.departure.borrow().is_some()
            || matches!(*self.shared.trust.watch_claim().borrow(), EpochClaim::Fenced { .. })
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::Hash32;
    use revoada_core::chain::Genesis;
    use revoada_log::OsDisk;

    use super::*;

    #[test]
    fn stored_departure_applies_only_to_its_key_and_epoch() {
        let (dir, me) = (tempfile::tempdir().unwrap(), MemberId([1; 32]));
        let genesis = Genesis {
            founder: me,
            founder_name: "n1".into(),
            created_ms: 1,
            salt: Hash32([2; 32]),
        };
        let view = MembershipView::founding(&genesis).unwrap();
        let epoch = view.version().epoch;
        assert_eq!(Departure::load(&OsDisk, dir.path(), me, &view), None);
        for (content, expected) in [
            (Departure::Left.record(me, epoch), Some(Departure::Left)),
            (Departure::Expelled.record(me, epoch), Some(Departure::Expelled)),
            (Departure::Left.record(MemberId([3; 32]), epoch), None),
            (Departure::Left.record(me, epoch + 1), None),
            ("x".repeat(1_000), None),
        ] {
            std::fs::write(dir.path().join(FILE), &content).unwrap();
            assert_eq!(Departure::load(&OsDisk, dir.path(), me, &view), expected, "{content}");
        }
    }
}
