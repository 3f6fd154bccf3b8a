//! The check of a password against a hash from an htpasswd file.

mod des;

use base64::Engine;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD, STANDARD};
use engenho_gateway_config::HashScheme;
use md5::{Digest, Md5};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

/// The limit of `htpasswd`. The cost of most schemes grows with the length.
const PASSWORD_BYTES_MAX: usize = 256;
const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// Returns whether the password has this hash. It can block for seconds.
pub(crate) fn verify(password: &[u8], hash: &str) -> bool {
    password.len() <= PASSWORD_BYTES_MAX && !password.contains(&0) && check(password, hash) == Some(true)
}

fn check(password: &[u8], hash: &str) -> Option<bool> {
    let fields = Vec::from_iter(hash.split('$'));
    let last = fields.last()?.as_bytes();
    Some(match HashScheme::of(hash).ok()? {
        HashScheme::Plain => is_same(password, hash.split_once('}')?.1.as_bytes()),
        HashScheme::Sha1 => {
            let decoded = STANDARD.decode(hash.split_once('}')?.1).ok()?;
            let (sum, salt) = decoded.split_at_checked(20)?;
            is_same(
                digest(&SHA1_FOR_LEGACY_USE_ONLY, &[password, salt].concat()).as_ref(),
                sum,
            )
        }
        HashScheme::Md5Crypt => is_same(&md5_crypt(password, fields.get(1)?, fields.get(2)?.as_bytes()), last),
        HashScheme::Bcrypt => {
            let base64 = GeneralPurpose::new(&base64::alphabet::BCRYPT, NO_PAD.with_decode_allow_trailing_bits(true));
            let (salt, sum) = last.split_at_checked(22)?;
            let salt: [u8; 16] = base64.decode(salt).ok()?.try_into().ok()?;
            let key: Vec<u8> = password.iter().copied().chain([0]).take(72).collect();
            let computed = bcrypt::bcrypt(fields.get(2)?.parse().ok()?, salt, &key);
            is_same(&computed[..23], &base64.decode(sum).ok()?)
        }
        HashScheme::ShaCrypt => is_same(&sha2_crypt(password, &fields)?, last),
        HashScheme::DesCrypt => is_same(&des::crypt(password, last.get(..2)?)?, last),
    })
}

/// Compares in constant time.
fn is_same(one: &[u8], other: &[u8]) -> bool {
    blake3::hash(one) == blake3::hash(other)
}

/// Encodes the bytes of a sum in this order, in groups of three whose lowest bits come first.
fn encode(sum: &[u8], order: &[usize]) -> Vec<u8> {
    let mut text = Vec::new();
    for group in order.chunks(3) {
        let bits = group
            .iter()
            .fold(0_usize, |bits, at| (bits << 8) | usize::from(sum[*at]));
        text.extend((0..=group.len()).map(|digit| ALPHABET[(bits >> (6 * digit)) & 63]));
    }
    text
}

fn sha2_crypt(password: &[u8], fields: &[&str]) -> Option<Vec<u8>> {
    let (id, rounds, salt) = match *fields {
        [_, id, salt, _] => (id, 5_000, salt),
        [_, id, rounds, salt, _] => (id, rounds.strip_prefix("rounds=")?.parse::<u32>().ok()?, salt),
        _ => return None,
    };
    let (params, salt) = (sha_crypt::Params::new(rounds).ok()?, salt.as_bytes());
    let (sum, turn) = match id {
        "5" => (sha_crypt::sha256_crypt(password, salt, params).to_vec(), 2),
        _ => (sha_crypt::sha512_crypt(password, salt, params).to_vec(), 1),
    };
    let third = sum.len() / 3;
    let groups = (0..third).flat_map(|group| (0..3).map(move |place| group + (place + group * turn) % 3 * third));
    let order: Vec<usize> = groups.chain((3 * third..sum.len()).rev()).collect();
    Some(encode(&sum, &order))
}

/// Apache's variant differs from FreeBSD's only in `id`.
fn md5_crypt(password: &[u8], id: &str, salt: &[u8]) -> Vec<u8> {
    let salt = &salt[..salt.len().min(8)];
    let mut first = [password, format!("${id}$").as_bytes(), salt].concat();
    let alternate = Md5::digest([password, salt, password].concat()).to_vec();
    first.extend(alternate.iter().cycle().take(password.len()));
    let mut length = password.len();
    while length > 0 {
        first.push(if length & 1 == 1 { 0 } else { password[0] });
        length >>= 1;
    }
    let mut sum = Md5::digest(first).to_vec();
    for round in 0..1_000_u32 {
        let mut parts: [&[u8]; 4] = [&sum, salt, password, password];
        if !round.is_multiple_of(2) {
            parts.swap(0, 3);
        }
        if round.is_multiple_of(3) {
            parts[1] = &[];
        }
        if round.is_multiple_of(7) {
            parts[2] = &[];
        }
        sum = Md5::digest(parts.concat()).to_vec();
    }
    encode(&sum, &[0, 6, 12, 1, 7, 13, 2, 8, 14, 3, 9, 15, 4, 10, 5, 11])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Hashes of `sesame` from OpenSSL and libxcrypt.
    const HASHES: &[&str] = &[
        "{PLAIN}sesame",
        "{SHA}CEo1Ae3vaEXy8eQZjsOiuBz1xrw=",
        "{SSHA}IdfzURG1vYyQ1FyGVPK2qgo4BTpzYWx0",
        "$apr1$saltsalt$1wcO0UXrrrYuRqru5simD1",
        "$1$saltsalt$J3RStOYaRn/5Iz9DGbAnx1",
        "$5$saltsalt$Arv3XkXcPR5LHLrzVCBdKV5hwRocYIyFvUvGa9tbc06",
        "$5$rounds=5000$saltsalt$Arv3XkXcPR5LHLrzVCBdKV5hwRocYIyFvUvGa9tbc06",
        "$6$saltsalt$g3uPFdehVnKoLXdidvSAg1zlVgYomPr0X/xgdXSBn2LuxZUOGgYW4IULZkguZ77fzYteIur49AGHmF9iek6Sf1",
        "$2y$04$abcdefghijklmnopqrstuuinwY/tkBVrn3xrxQI/TgnMHhkvl85RW",
        "abnqrLigH.z/s",
    ];

    #[test]
    fn each_scheme_accepts_only_its_password() {
        for hash in HASHES {
            let verdicts = ["sesame", "sesamf", ""].map(|password| verify(password.as_bytes(), hash));
            assert_eq!(verdicts, [true, false, false], "{hash}");
        }
        assert!(verify(
            b"a password of more than 16 bytes",
            "$apr1$ab$4IQOAkfIeBZTdXYMnqXNu1"
        ));
        assert!(!verify(b"", ""));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn damaged_hash_matches_nothing(hash in prop::sample::select(HASHES), kept in 0..100_usize, end in "[$é}]{0,2}") {
            let damaged = [&hash[..kept % hash.len()], end.as_str()].concat();
            prop_assert!(!verify(b"sesame", &damaged));
        }
    }
}
