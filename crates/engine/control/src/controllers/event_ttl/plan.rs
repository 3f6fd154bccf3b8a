//! Expiry time of an Event.

use std::time::Duration;

use engenho_controller_runtime::times;

/// Returns the expiry of a stored Event in Unix milliseconds. Only timestamps set by the server count, because a
/// reporter's clock may be wrong. An undecodable Event counts as expired.
pub(super) fn expires_unix_ms(stored: &[u8], ttl: Duration) -> u64 {
    let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
    let metadata = engenho_client::typed::metadata_with_managed_fields(stored).unwrap_or_default();
    let changes = metadata.managed_fields.iter().flatten().flat_map(|entry| &entry.time);
    let last = changes.chain(&metadata.creation_timestamp).map(times::unix_ms).max();
    last.map_or(0, |at| at.saturating_add(ttl_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_starts_at_the_last_server_side_change() {
        let hour = Duration::from_secs(3_600);
        let event = br#"{"metadata": {"creationTimestamp": "2023-11-14T22:13:20Z",
            "managedFields": [{"time": "2023-11-14T22:20:00Z"}, {"manager": "m"}]}, "lastTimestamp": "2099-01-01T00:00:00Z"}"#;
        assert_eq!(times::text(expires_unix_ms(event, hour)), "2023-11-14T23:20:00Z");
        let event = br#"{"metadata": {"creationTimestamp": "2023-11-14T22:13:20Z"}}"#;
        assert_eq!(times::text(expires_unix_ms(event, hour * 168)), "2023-11-21T22:13:20Z");
        assert_eq!(expires_unix_ms(event, Duration::MAX), u64::MAX);
        assert_eq!(expires_unix_ms(b"garbage", hour), 0);
    }
}
