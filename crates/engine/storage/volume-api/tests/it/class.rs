//! StorageClass parameters and volume sizes.

use engenho_volume_api::{Parameters, SIZE_BYTES_MAX};
use proptest::prelude::*;

const MIB: u64 = 1 << 20;

proptest! {
    #[test]
    fn parsed_parameters_are_supported(key in "replicas|fsType|.{0,5}", value in "-?[0-9]{1,3}|xfs|.{0,5}") {
        if let Ok(parsed) = Parameters::parse(Some(&[(key, value)].into())) {
            prop_assert!((1..=3).contains(&parsed.replicas) && Parameters::size_for(0, Some(&parsed.fs_type)).is_ok());
        }
    }

    #[test]
    fn size_covers_the_request_within_bounds(bits: u64, shift in 0..64) {
        let requested = bits >> shift;
        match Parameters::size_for(requested, Some("xfs")) {
            Ok(size) => prop_assert!((requested.max(300 * MIB)..=SIZE_BYTES_MAX).contains(&size) && size % MIB == 0),
            Err(_) => prop_assert!(requested > SIZE_BYTES_MAX),
        }
    }
}
