//! Publisher of this member's gossip announcement.

use parking_lot::Mutex;
use revoada::{Announcement, Member};

use crate::announce::NodeAnnouncement;

/// This member's gossip announcement. Several tasks each update their own part of it.
pub struct Announcer {
    member: Member,
    current: Mutex<(Announcement, NodeAnnouncement)>,
}

impl Announcer {
    /// Creates an announcer from the announcement that the member was started with.
    pub fn new(member: Member, announcement: Announcement) -> Self {
        let extra = NodeAnnouncement::of(&announcement);
        let current = Mutex::new((announcement, extra));
        Self { member, current }
    }

    /// Returns the Kubernetes part of the current announcement.
    pub fn extra(&self) -> NodeAnnouncement {
        self.current.lock().1.clone()
    }

    /// Returns the current announcement.
    pub fn announcement(&self) -> Announcement {
        self.current.lock().0.clone()
    }

    /// Changes the announcement and publishes it.
    pub fn update(&self, change: impl FnOnce(&mut Announcement, &mut NodeAnnouncement)) {
        let (announcement, extra) = &mut *self.current.lock();
        change(announcement, extra);
        match serde_json::to_string(extra) {
            Ok(text) => announcement.extra = text,
            Err(error) => tracing::error!(%error, "failed to encode this member's announcement"),
        }
        self.member.announce(announcement.clone());
    }
}
