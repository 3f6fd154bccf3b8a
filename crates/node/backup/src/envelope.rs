//! The age envelope of a snapshot: a bounded check of its header, and decryption with one of several passphrases.

use std::cell::RefCell;
use std::io::{BufReader, Cursor, Read};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use anyhow::{Context, Result, anyhow, ensure};

use super::{Passphrase, Passphrases};

/// scrypt work factor (log2) for a user-chosen passphrase. It takes 128 MiB of memory.
const WORK_CHOSEN: u8 = 17;

/// scrypt work factor for a derived passphrase, whose 256 random bits cannot be guessed.
const WORK_RANDOM: u8 = 10;

/// Highest accepted work factor, which is that of the `age` command. It takes 256 MiB of memory.
const WORK_MAX: u8 = 18;

/// Length of the beginning of a file that holds the header (150 bytes) and the nonce.
pub(super) const HEAD_BYTES: usize = 256;

/// The first bytes of every age file.
pub(super) const AGE_MAGIC: &[u8] = b"age-encryption.org/";

/// Number of passphrases that are tried on a file whose key derivation is expensive.
const EXPENSIVE_ATTEMPTS_MAX: usize = 16;

/// Returns the scrypt work factor (log2) if `head` begins with a complete age header for one passphrase.
///
/// The age crate reads a header of any length, so it only gets one that has passed this check.
pub fn work_factor(head: &[u8]) -> Option<u32> {
    let mut lines = head[..head.len().min(HEAD_BYTES)].split(|byte| *byte == b'\n');
    let mut line = || str::from_utf8(lines.next()?).ok();
    let (version, stanza, body, mac) = (line()?, line()?, line()?, line()?);
    let (_salt, work) = stanza.strip_prefix("-> scrypt ")?.split_once(' ')?;
    let is_complete = body.len() == 43 && mac.strip_prefix("--- ")?.len() == 43 && lines.next().is_some();
    work.parse()
        .ok()
        .filter(|_| version == "age-encryption.org/v1" && is_complete)
}

/// Returns the age recipient that encrypts with `passphrase`.
pub(super) fn recipient(passphrase: &Passphrase) -> age::scrypt::Recipient {
    let mut recipient = age::scrypt::Recipient::new(passphrase.text().to_owned().into());
    recipient.set_work_factor(if passphrase.is_random() {
        WORK_RANDOM
    } else {
        WORK_CHOSEN
    });
    recipient
}

fn identity(passphrase: &Passphrase) -> age::scrypt::Identity {
    let mut identity = age::scrypt::Identity::new(passphrase.text().to_owned().into());
    // The default depends on this machine's speed, and would reject files from a faster one.
    identity.set_max_work_factor(WORK_MAX);
    identity
}

/// The plaintext of a snapshot. Reading it to its end authenticates the whole file.
pub(super) struct Plaintext {
    pub reader: BufReader<Box<dyn Read>>,
    /// Position of the passphrase that fits.
    pub passphrase: usize,
}

/// Decrypts `input`. `path` names it in errors. Blocks.
pub(super) fn decrypt(mut input: impl Read + 'static, path: &Path, passphrases: &Passphrases) -> Result<Plaintext> {
    let mut head = Vec::new();
    let read = (&mut input).take(HEAD_BYTES as u64).read_to_end(&mut head);
    read.with_context(|| format!("failed to read {}: check its path", path.display()))?;
    let not_a_snapshot = || {
        anyhow!(
            "{} is truncated, damaged or not a snapshot: use a file written by `engenho snapshot save`",
            path.display()
        )
    };
    let work = work_factor(&head).ok_or_else(not_a_snapshot)?;
    ensure!(
        work <= u32::from(WORK_MAX),
        "{} has the scrypt work factor {work}, and the limit is {WORK_MAX}: use a file written by `engenho snapshot save`",
        path.display()
    );
    let attempts = match work <= u32::from(WORK_RANDOM) {
        true => usize::MAX,
        false => EXPENSIVE_ATTEMPTS_MAX,
    };
    let input = SharedInput(Rc::new(RefCell::new(input)));
    for (position, passphrase) in passphrases.iter().take(attempts).enumerate() {
        // A wrong passphrase is detected within the head, so `input` stays unread.
        let decryptor = age::Decryptor::new(Cursor::new(head.clone()).chain(input.clone()));
        let identity = identity(passphrase);
        match decryptor.and_then(|decryptor| decryptor.decrypt(std::iter::once(&identity as &dyn age::Identity))) {
            Ok(reader) => {
                return Ok(Plaintext {
                    reader: BufReader::new(Box::new(reader)),
                    passphrase: position,
                });
            }
            Err(age::DecryptError::DecryptionFailed | age::DecryptError::NoMatchingKeys) => {}
            Err(_) => return Err(not_a_snapshot()),
        }
    }
    Err(WrongPassphrase(path.to_owned()).into())
}

/// The error for a snapshot that none of the given passphrases decrypts.
#[derive(Debug, thiserror::Error)]
#[error(
    "the passphrase does not decrypt {}: give the one it was saved with; after a key rotation, \
     `engenho keys passphrase --all` prints the earlier ones",
    .0.display()
)]
pub struct WrongPassphrase(PathBuf);

/// A reader that outlives a failed attempt, which consumes its decryptor.
#[derive(Clone)]
struct SharedInput(Rc<RefCell<dyn Read>>);

impl Read for SharedInput {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        self.0.borrow_mut().read(buffer)
    }
}
