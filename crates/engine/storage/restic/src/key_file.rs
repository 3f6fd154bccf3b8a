//! The key file of a new repository: its master key, encrypted with a key that scrypt derives from the passphrase.
//!
//! Every process that opens the repository repeats that derivation, and a backup starts one for each claim.

use data_encoding::HEXLOWER;
use rustic_core::repofile::{KeyFile, MasterKey};

use crate::cipher;
use crate::error::{Error, Result};

/// scrypt work factor (log2) for a user-chosen passphrase. It takes 128 MiB of memory.
const WORK_CHOSEN: u8 = 17;
/// scrypt work factor for a generated passphrase, whose 256 random bits cannot be guessed.
const WORK_GENERATED: u8 = 10;
const GENERATED_PREFIX: &str = "engenho-generated-";
/// restic accepts no other size.
const SALT_BYTES: usize = 64;

/// Returns the passphrase for bytes from a secure random source. A repository that is created with it opens without an
/// expensive key derivation.
pub fn generated_passphrase(random: [u8; 32]) -> String {
    format!("{GENERATED_PREFIX}{}", HEXLOWER.encode(&random))
}

fn work_factor(passphrase: &str) -> u8 {
    let digits = passphrase.strip_prefix(GENERATED_PREFIX).unwrap_or_default();
    match HEXLOWER.decode(digits.as_bytes()) {
        Ok(random) if random.len() == 32 => WORK_GENERATED,
        _ => WORK_CHOSEN,
    }
}

/// Returns the key file as one line of JSON.
pub(crate) fn encode(master: &MasterKey, passphrase: &str) -> Result<Vec<u8>> {
    let verb = "create a key file";
    let mut file = KeyFile {
        hostname: None,
        username: None,
        created: None,
        kdf: "scrypt".to_owned(),
        n: 1 << work_factor(passphrase),
        r: 8,
        p: 1,
        data: Vec::new(),
        salt: vec![0; SALT_BYTES],
    };
    getrandom::fill(&mut file.salt).map_err(|error| Error::system(verb, error))?;
    let mut derived = master.clone();
    (derived.encrypt, derived.mac.k, derived.mac.r) = file.kdf_key(&passphrase)?.to_keys();
    file.data = cipher::encrypt(&derived, master)?.into();
    serde_json::to_vec(&file).map_err(|error| Error::system(verb, error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Location, Repository};

    #[test]
    fn only_a_generated_passphrase_gets_the_low_work_factor() {
        let generated = generated_passphrase([7; 32]);
        assert_eq!(work_factor(&generated), WORK_GENERATED);
        for chosen in [
            "secret",
            &"07".repeat(32),
            GENERATED_PREFIX,
            &generated[..generated.len() - 2],
        ] {
            assert_eq!(work_factor(chosen), WORK_CHOSEN, "{chosen}");
        }
    }

    #[test]
    fn repository_of_a_generated_passphrase_has_a_cheap_key_that_no_other_opens() {
        let home = tempfile::tempdir().unwrap();
        let location = || Location::Directory(home.path().join("repository"));
        let repository = Repository::open_or_create(location(), &generated_passphrase([7; 32])).unwrap();
        let keys = Vec::from_iter(std::fs::read_dir(home.path().join("repository/keys")).unwrap());
        let [Ok(key)] = &keys[..] else { panic!("{keys:?}") };
        let file: KeyFile = serde_json::from_slice(&std::fs::read(key.path()).unwrap()).unwrap();
        assert_eq!((file.n, file.r, file.p), (1024, 8, 1));
        repository.probe().unwrap();
        let other = Repository::open(location(), &generated_passphrase([8; 32]));
        assert!(matches!(other, Err(Error::WrongPassphrase { .. })));
    }
}
