//! The password hashes of htpasswd files.

/// A check at these limits takes about a second. All namespaces share the threads that do them.
const BCRYPT_COST_MAX: u32 = 14;
const SHA_ROUNDS_MAX: u32 = 1_000_000;

/// The scheme of a password hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HashScheme {
    /// `{PLAIN}`.
    Plain,
    /// `{SHA}` and `{SSHA}`.
    Sha1,
    /// `$apr1$` and `$1$`.
    Md5Crypt,
    /// `$2a$`, `$2b$` and `$2y$`.
    Bcrypt,
    /// `$5$` and `$6$`.
    ShaCrypt,
    /// The 13 characters of traditional crypt.
    DesCrypt,
}

/// The reason why a hash matches no password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum HashError {
    /// The format is unknown.
    #[error("the hash has an unknown format; create it with `htpasswd -B`")]
    Unknown,
    /// A check would take too long.
    #[error("the hash is too costly; use a bcrypt cost up to {BCRYPT_COST_MAX}, or up to {SHA_ROUNDS_MAX} rounds")]
    TooCostly,
}

impl HashScheme {
    /// Returns the scheme of a hash.
    ///
    /// # Errors
    /// Fails if the gateway does not check such hashes.
    pub fn of(hash: &str) -> Result<Self, HashError> {
        let limited = |number: &str, max: u32, scheme: Self| match number.parse::<u32>() {
            Ok(number) if number <= max => Ok(scheme),
            Ok(_) => Err(HashError::TooCostly),
            Err(_) => Err(HashError::Unknown),
        };
        let is_encoded = |text: &str| {
            text.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"./".contains(&byte))
        };
        match Vec::from_iter(hash.splitn(6, '$'))[..] {
            _ if hash.starts_with("{PLAIN}") => Ok(Self::Plain),
            _ if !hash.is_ascii() || hash.len() > 256 => Err(HashError::Unknown),
            _ if hash.starts_with("{SHA}") || hash.starts_with("{SSHA}") => Ok(Self::Sha1),
            ["", "apr1" | "1", _, _] => Ok(Self::Md5Crypt),
            ["", "2a" | "2b" | "2y", cost, rest] if cost.len() == 2 && rest.len() == 53 && is_encoded(rest) => {
                limited(cost, BCRYPT_COST_MAX, Self::Bcrypt)
            }
            ["", "5" | "6", salt, _] if !salt.starts_with("rounds=") => Ok(Self::ShaCrypt),
            ["", "5" | "6", rounds, _, _] => limited(
                rounds.strip_prefix("rounds=").unwrap_or_default(),
                SHA_ROUNDS_MAX,
                Self::ShaCrypt,
            ),
            _ if hash.len() == 13 && is_encoded(hash) => Ok(Self::DesCrypt),
            _ => Err(HashError::Unknown),
        }
    }
}
