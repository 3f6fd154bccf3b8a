//! Tests of encryption at rest: a value decrypts only unmodified and under its original store key.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engenho_pki::encryption::{KEYS_MAX, MAGIC, PLAINTEXT_BYTES_MAX};
use engenho_pki::{CipherError, EncryptionKey, EncryptionKeys, KeysError, SecretEncryptor};
use proptest::prelude::*;

/// Returns a counter-based entropy source, so that salts differ but runs are reproducible.
fn entropy(seed: u64) -> Arc<dyn Fn(&mut [u8]) + Send + Sync> {
    let next = AtomicU64::new(seed << 32);
    Arc::new(move |out| {
        for part in out.chunks_mut(32) {
            let number = next.fetch_add(1, Ordering::Relaxed);
            part.copy_from_slice(&blake3::hash(&number.to_le_bytes()).as_bytes()[..part.len()]);
        }
    })
}

fn key(seed: u64) -> EncryptionKey {
    EncryptionKey::generate(|out| entropy(seed)(out))
}

fn keys(seeds: &[u64]) -> EncryptionKeys {
    let mut keys = EncryptionKeys::new();
    for seed in seeds {
        keys.add(key(*seed)).expect("room");
    }
    keys
}

fn encryptor(seeds: &[u64]) -> SecretEncryptor {
    SecretEncryptor::new(keys(seeds), entropy(99))
}

const AT: &[u8] = b"/registry/secrets/default/one";

#[test]
fn newest_key_encrypts_and_all_keys_decrypt() {
    let old = encryptor(&[1]);
    let encrypted = old.encrypt(AT, b"value").expect("encrypted");
    let rotated = encryptor(&[1, 2]);
    assert_eq!(rotated.decrypt(AT, &encrypted).expect("decrypted"), b"value");
    assert!(rotated.is_stale(&encrypted) && !old.is_stale(&encrypted));
    let new = rotated.encrypt(AT, b"value").expect("encrypted");
    assert!(!rotated.is_stale(&new));
    assert_eq!(
        old.decrypt(AT, &new),
        Err(CipherError::UnknownKey { id: key(2).id() }),
        "a member without the new key reports its ID"
    );
    assert_eq!(
        SecretEncryptor::new(EncryptionKeys::new(), entropy(0)).encrypt(AT, b"x"),
        Err(CipherError::NoKey)
    );
}

#[test]
fn encryption_uses_only_the_given_entropy_source() {
    let one = encryptor(&[1]);
    assert_ne!(
        one.encrypt(AT, b"v").expect("encrypted"),
        one.encrypt(AT, b"v").expect("encrypted")
    );
    assert_eq!(
        encryptor(&[1]).encrypt(AT, b"v").expect("encrypted"),
        encryptor(&[1]).encrypt(AT, b"v").expect("encrypted"),
        "the same entropy yields the same ciphertext"
    );
}

#[test]
fn ciphertext_format_is_stable() {
    let encrypted = encryptor(&[1]).encrypt(AT, b"value").expect("encrypted");
    assert_eq!(encrypted.len(), 6 + 8 + 16 + 5 + 16);
    assert!(SecretEncryptor::is_encrypted(&encrypted));
    assert!(!SecretEncryptor::is_encrypted(b"{\"kind\":\"Secret\"}") && !SecretEncryptor::is_encrypted(b"k8s\x00"));
    // If this hash changes, the format has changed and stored values can no longer be decrypted.
    assert_eq!(
        blake3::hash(&encrypted).to_hex().as_str(),
        "5ab1bb1bb9cf353e034fb7a76e471b5de26aea945bce064dad55abb05f695a46"
    );
}

#[test]
fn decrypt_distinguishes_kinds_of_corruption() {
    let encryptor = encryptor(&[1]);
    let encrypted = encryptor.encrypt(AT, b"value").expect("encrypted");
    assert_eq!(
        encryptor.decrypt(b"/registry/secrets/default/two", &encrypted),
        Err(CipherError::Tampered)
    );
    let mut newer = encrypted.clone();
    newer[MAGIC.len() - 1] = 2;
    assert_eq!(encryptor.decrypt(AT, &newer), Err(CipherError::Version { version: 2 }));
    assert!(matches!(
        encryptor.decrypt(AT, b"plain"),
        Err(CipherError::Format { .. })
    ));
    assert!(matches!(encryptor.decrypt(AT, &MAGIC), Err(CipherError::Format { .. })));
    let long = vec![0u8; PLAINTEXT_BYTES_MAX + 1];
    assert!(matches!(encryptor.encrypt(AT, &long), Err(CipherError::TooLong { .. })));
}

#[test]
fn keys_round_trip_through_json_and_are_hidden_from_debug() {
    let mut ring = keys(&[1, 2, 3]);
    let text = ring.to_json();
    assert_eq!(EncryptionKeys::from_json(&text).expect("read"), ring);
    let printed = format!("{ring:?}");
    for secret in text.split('"').filter(|s| s.len() == 64) {
        assert!(!printed.contains(secret));
    }
    for broken in [
        "",
        "{}",
        r#"{"version":2,"keys":[]}"#,
        r#"{"version":1,"keys":["00"]}"#,
        r#"{"version":1,"keys":["zz"]}"#,
    ] {
        assert!(
            matches!(EncryptionKeys::from_json(broken), Err(KeysError::Read { .. })),
            "{broken}"
        );
    }
    let first = ring.ids()[0].clone();
    ring.add(key(1)).expect("it is there already");
    assert_eq!(ring.ids().len(), 3);
    assert_eq!(ring.ids().last(), Some(&first), "and becomes the newest");
    assert!(ring.remove(&first) && !ring.remove(&first));
    for seed in 100..100 + KEYS_MAX as u64 - 2 {
        ring.add(key(seed)).expect("room");
    }
    assert_eq!(ring.add(key(1000)), Err(KeysError::TooMany));
}

proptest! {
    #[test]
    fn ciphertext_is_bound_to_its_store_key(
        at in proptest::collection::vec(any::<u8>(), 0..64), elsewhere in proptest::collection::vec(any::<u8>(), 0..64),
        plaintext in proptest::collection::vec(any::<u8>(), 0..512),
    ) {
        let encryptor = encryptor(&[1, 2]);
        let encrypted = encryptor.encrypt(&at, &plaintext).expect("encrypted");
        prop_assert_eq!(encryptor.decrypt(&at, &encrypted).expect("decrypted"), plaintext);
        if at != elsewhere {
            prop_assert_eq!(encryptor.decrypt(&elsewhere, &encrypted), Err(CipherError::Tampered));
        }
    }

    #[test]
    fn any_modification_fails_decryption(
        plaintext in proptest::collection::vec(any::<u8>(), 0..64),
        at: prop::sample::Index, flip in 1u8.., cut: prop::sample::Index, tail in proptest::collection::vec(any::<u8>(), 1..9),
    ) {
        let encryptor = encryptor(&[1, 2]);
        let encrypted = encryptor.encrypt(AT, &plaintext).expect("encrypted");
        let mut changed = encrypted.clone();
        changed[at.index(encrypted.len())] ^= flip;
        prop_assert!(encryptor.decrypt(AT, &changed).is_err());
        prop_assert!(encryptor.decrypt(AT, &encrypted[..cut.index(encrypted.len())]).is_err());
        let mut longer = encrypted.clone();
        longer.extend(tail);
        prop_assert_eq!(encryptor.decrypt(AT, &longer), Err(CipherError::Tampered));
    }

    #[test]
    fn arbitrary_bytes_never_decrypt(bytes in proptest::collection::vec(any::<u8>(), 0..128)) {
        prop_assert!(encryptor(&[1]).decrypt(AT, &bytes).is_err());
        let mut with_magic = MAGIC.to_vec();
        with_magic.extend(bytes);
        prop_assert!(encryptor(&[1]).decrypt(AT, &with_magic).is_err());
    }
}
