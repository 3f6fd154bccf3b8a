//! Verification of ECDSA signatures on P-521 with SHA-512 (FIPS 186-5, section 6.4.2), which ring lacks.

use p521::elliptic_curve::ops::Reduce;
use p521::elliptic_curve::point::AffineCoordinates as _;
use p521::{FieldBytes, NonZeroScalar, ProjectivePoint, PublicKey, Scalar};
use ring::digest::{SHA512, SHA512_OUTPUT_LEN, digest};

const SCALAR_BYTES: usize = 66;

/// Returns whether `signature`, which is `r` and then `s`, is that of `message` under the SEC 1 `point`.
pub(crate) fn verifies(point: &[u8], message: &[u8], signature: &[u8]) -> bool {
    let Some((r, s)) = signature.split_at_checked(SCALAR_BYTES) else {
        return false;
    };
    // These refuse a point that is not on the curve, and a number that is zero or not below the order.
    let (Ok(key), Ok(r), Ok(s)) = (
        PublicKey::from_sec1_bytes(point),
        NonZeroScalar::try_from(r),
        NonZeroScalar::try_from(s),
    ) else {
        return false;
    };
    let (r, s): (Scalar, Scalar) = (*r, *s);
    let Some(inverse) = s.invert().into_option() else {
        return false;
    };
    let mut hash = FieldBytes::default();
    hash[SCALAR_BYTES - SHA512_OUTPUT_LEN..].copy_from_slice(digest(&SHA512, message).as_ref());
    let reduce = <Scalar as Reduce<FieldBytes>>::reduce;
    let sum = ProjectivePoint::GENERATOR * (reduce(&hash) * inverse) + key.to_projective() * (r * inverse);
    let sum = sum.to_affine();
    !bool::from(sum.is_identity()) && reduce(&sum.x()) == r
}
