//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `SpeakerClient`")]
pub type Keeper = crate::SpeakerClient;
#[deprecated(since = "0.2.0", note = "renamed to `DesiredState`")]
pub type Orders = crate::DesiredState;
#[deprecated(since = "0.2.0", note = "renamed to `HEARTBEAT_INTERVAL_MS`")]
pub const ORDERS_INTERVAL_MS: u64 = crate::HEARTBEAT_INTERVAL_MS;

impl crate::SpeakerClient {
    #[deprecated(since = "0.2.0", note = "renamed to `apply`")]
    pub fn order(&self, desired: &crate::DesiredState) -> std::io::Result<bool> {
        self.apply(desired)
    }
}
