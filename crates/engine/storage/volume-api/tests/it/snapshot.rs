//! Snapshot handles.

use engenho_volume_api::SnapshotHandle;

proptest::proptest! {
    #[test]
    fn parsed_handle_round_trips_and_names_no_path(text in "[a-c./-]{0,8}") {
        if let Some(handle) = SnapshotHandle::parse(&text) {
            assert_eq!(handle.to_string(), text);
            assert!(!(handle.volume + &handle.id).contains(['.', '/']));
        }
    }
}
