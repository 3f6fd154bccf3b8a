//! The cost limits of password hashes.

use engenho_gateway_config::{HashError, HashScheme};
use proptest::prelude::*;

const BCRYPT_COST_MAX: u32 = 14;
const SHA_ROUNDS_MAX: u32 = 1_000_000;

proptest! {
    #[test]
    fn costly_hashes_are_refused(cost in 4..32_u32, rounds in 1_000..2 * SHA_ROUNDS_MAX) {
        let (bcrypt, sha) = (format!("$2y${cost:02}${}", "a".repeat(53)), format!("$6$rounds={rounds}$salt$sum"));
        prop_assert_eq!(HashScheme::of(&bcrypt).is_ok(), cost <= BCRYPT_COST_MAX);
        prop_assert_eq!(HashScheme::of(&sha).is_ok(), rounds <= SHA_ROUNDS_MAX);
        prop_assert_eq!(HashScheme::of(&sha.replace("$sum", "")), Err(HashError::Unknown));
    }
}
