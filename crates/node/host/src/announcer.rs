//! Publisher of this member's gossip announcement.

use engenho_member::announce::Extra;
use parking_lot::Mutex;
use revoada::{Announcement, Member};

/// What this member tells the others. Several tasks each change their part of it.
pub struct Announcer {
    member: Member,
    said: Mutex<(Announcement, Extra)>,
}

impl Announcer {
    /// Starts from what the member was started with.
    pub fn new(member: Member, announcement: Announcement) -> Self {
        let extra = Extra::of(&announcement);
        let said = Mutex::new((announcement, extra));
        Self { member, said }
    }

    /// Returns what is said of the machine now.
    pub fn extra(&self) -> Extra {
        self.said.lock().1.clone()
    }

    /// Changes the announcement and publishes it.
    pub fn update(&self, change: impl FnOnce(&mut Announcement, &mut Extra)) {
        let (announcement, extra) = &mut *self.said.lock();
        change(announcement, extra);
        match serde_json::to_string(extra) {
            Ok(text) => announcement.extra = text,
            Err(error) => tracing::error!(%error, "failed to encode this member's announcement"),
        }
        self.member.announce(announcement.clone());
    }
}
