//! Decryption of sops files with age keys.
//!
//! age wraps a data key. Each value is encrypted with AES-256-GCM and its key path as associated data, and a MAC covers
//! all values in file order.

mod document;

use std::collections::BTreeMap;

use aes_gcm::aead::consts::U32;
use aes_gcm::aead::{Aead, KeyInit, Payload};
use aes_gcm::{AesGcm, aes::Aes256};
use data_encoding::{BASE64, HEXUPPER};
use sha2::{Digest, Sha256, Sha512};

use self::document::{BYTES_MAX, Document, Node};
use crate::error::SopsError;
use crate::resolver::ENTRY_BYTES;

const ENCRYPTED: &str = "ENC[AES256_GCM,";
/// Maximum length of a value's path, which is copied for every value below it.
const PATH_BYTES_MAX: usize = 1024;

/// Maximum size of a wrapped data key, which has one recipient and takes about 450 bytes.
const WRAPPED_BYTES_MAX: usize = 1024;
/// Maximum number of attempts to unwrap the data key. Each takes a key exchange.
const ATTEMPTS_MAX: usize = 32;

/// sops uses nonces of 32 bytes.
type Cipher = AesGcm<Aes256, U32>;

/// Returns all values by their path, such as `db/hosts/0`. `identities` is the output of age-keygen.
pub(crate) fn decrypt(file: &str, identities: &str) -> Result<BTreeMap<String, Vec<u8>>, SopsError> {
    let document = Document::parse(file)?;
    let mut walk = Walk {
        cipher: data_key(&document, identities)?,
        covers_plain_values: document.setting("mac_only_encrypted") != "true",
        mac: Sha512::new(),
        values: BTreeMap::new(),
        bytes: 0,
    };
    if !walk.covers_plain_values {
        walk.mac.update(Sha256::digest("sops"));
    }
    walk.node(&document.tree, "", "")?;
    let mac = open(&walk.cipher, document.setting("mac"), document.setting("lastmodified"));
    if mac != Some(HEXUPPER.encode(&walk.mac.finalize()).into()) {
        return Err(SopsError::Mac);
    }
    Ok(walk.values)
}

fn data_key(document: &Document, identities: &str) -> Result<Cipher, SopsError> {
    let lines = identities.lines();
    let identities: Vec<age::x25519::Identity> = lines.filter_map(|line| line.trim().parse().ok()).take(32).collect();
    if identities.is_empty() {
        return Err(SopsError::NoIdentity);
    }
    if document
        .metadata
        .iter()
        .any(|(key, _)| key.starts_with("key_groups__list_1"))
    {
        return Err(SopsError::KeyGroups);
    }
    let wrapped = document
        .metadata
        .iter()
        .filter(|(key, _)| key.contains("age__list_") && key.ends_with("__map_enc"));
    let wrapped: Vec<_> = wrapped
        .filter(|(_, wrapped)| wrapped.len() <= WRAPPED_BYTES_MAX)
        .take(256)
        .collect();
    let recipients: Vec<String> = identities
        .iter()
        .map(|identity| identity.to_public().to_string())
        .collect();
    let settings = BTreeMap::from_iter(document.metadata.iter().map(|(key, value)| (key.as_str(), value)));
    let mut attempts = Vec::new();
    for (name, wrapped) in wrapped {
        let named = settings
            .get(&*format!("{}recipient", name.trim_end_matches("enc")))
            .copied();
        let pairs = identities.iter().zip(&recipients);
        attempts.extend(pairs.map(|(identity, recipient)| (named != Some(recipient), identity, wrapped)));
    }
    // The file names the recipient of each wrapped key, so the right pair comes first.
    attempts.sort_by_key(|(is_other, ..)| *is_other);
    let mut attempts = attempts.into_iter().take(ATTEMPTS_MAX);
    let key = attempts.find_map(|(_, identity, wrapped)| age::decrypt(identity, wrapped.as_bytes()).ok());
    let key = key.ok_or_else(|| SopsError::OtherRecipient {
        recipient: identities[0].to_public().to_string(),
    })?;
    Cipher::new_from_slice(&key).map_err(|_| SopsError::DataKey)
}

/// Decrypts `ENC[AES256_GCM,data:...,iv:...,tag:...,type:...]`.
fn open(cipher: &Cipher, value: &str, associated: &str) -> Option<Vec<u8>> {
    let mut fields = value.strip_prefix(ENCRYPTED)?.split(',');
    let mut field = |name: &str| BASE64.decode(fields.next()?.strip_prefix(name)?.as_bytes()).ok();
    let (data, nonce, tag) = (
        field("data:")?,
        <[u8; 32]>::try_from(field("iv:")?).ok()?,
        field("tag:")?,
    );
    cipher
        .decrypt(
            &nonce.into(),
            Payload {
                msg: &[data, tag].concat(),
                aad: associated.as_bytes(),
            },
        )
        .ok()
}

struct Walk {
    cipher: Cipher,
    /// False with `mac_only_encrypted`. Anyone can then change unencrypted values, so they are not offered.
    covers_plain_values: bool,
    mac: Sha512,
    values: BTreeMap<String, Vec<u8>>,
    /// Memory of `values`.
    bytes: usize,
}

impl Walk {
    /// `associated` is the path as sops writes it: each key with a colon, and no list indexes.
    fn node(&mut self, node: &Node, path: &str, associated: &str) -> Result<(), SopsError> {
        if path.len() > PATH_BYTES_MAX {
            return Err(SopsError::PathTooLong {
                bytes_max: PATH_BYTES_MAX,
            });
        }
        let (value, is_bool) = match node {
            Node::Map(entries) => {
                return entries.iter().try_for_each(|(key, value)| {
                    self.node(value, &format!("{path}/{key}"), &format!("{associated}{key}:"))
                });
            }
            Node::List(items) => {
                let is_comment = |item: &Node| matches!(item, Node::Text(text) if text.starts_with(ENCRYPTED) && text.ends_with(",type:comment]"));
                let mut items = items.iter().filter(|item| !is_comment(item)).enumerate();
                return items.try_for_each(|(at, item)| self.node(item, &format!("{path}/{at}"), associated));
            }
            Node::Text(text) if text.starts_with(ENCRYPTED) => {
                let value =
                    open(&self.cipher, text, associated).ok_or_else(|| SopsError::Damaged { path: path.to_owned() })?;
                (value, text.ends_with(",type:bool]"))
            }
            Node::Text(text) if self.covers_plain_values => (text.clone().into(), false),
            Node::Bool(value) if self.covers_plain_values => (if *value { "True" } else { "False" }.into(), true),
            _ => return Ok(()),
        };
        self.bytes += path.len() + value.len() + ENTRY_BYTES;
        if self.bytes > BYTES_MAX {
            return Err(SopsError::TooLarge);
        }
        self.mac.update(&value);
        self.values.insert(
            path[1..].to_owned(),
            if is_bool { value.to_ascii_lowercase() } else { value },
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Written by sops 3.13. The key protects nothing else.
    const KEY: &str = include_str!("testdata/key.txt");
    const YAML: &str = include_str!("testdata/all.yaml");

    fn values(file: &str) -> Vec<String> {
        let values = decrypt(file, KEY).unwrap();
        values
            .iter()
            .map(|(path, value)| format!("{path}={}", value.escape_ascii()))
            .collect()
    }

    #[test]
    fn every_format_and_type_is_decrypted() {
        let all = [
            "db/empty=",
            "db/hosts/0=a",
            "db/hosts/1/name=b",
            "db/password=p\\xc3\\xa4ss\\nword",
            "db/port=5432",
            "db/ratio=0.5",
            "db/tls=true",
            "z_unencrypted/0=false",
            "z_unencrypted/1=7",
            "z_unencrypted/2=no",
        ];
        assert_eq!(values(YAML), all);
        assert_eq!(values(&YAML.replace('\n', "\r\n")), all);
        assert_eq!(values(include_str!("testdata/all.json")), all);
        assert_eq!(values(include_str!("testdata/mac-only.yaml")), all[1..7]);
        assert_eq!(values(include_str!("testdata/all.env")), ["A=x=y", "B=two words"]);
        assert_eq!(values(include_str!("testdata/binary.json")), ["data=\\xff\\x00a"]);
    }

    #[test]
    fn changed_files_and_other_keys_are_refused() {
        let without_port: Vec<&str> = YAML.lines().filter(|line| !line.contains("port:")).collect();
        let other = "AGE-SECRET-KEY-18Z7QECNLV906Q8L5UVCRS9K8LK8FFFQXMQRDE5WCASZEMRG63JVS9D83L9";
        for (file, key, reason) in [
            (&*YAML.replace("- 7", "- 8"), KEY, "MAC does not match"),
            (&without_port.join("\n"), KEY, "MAC does not match"),
            (&YAML.replace("password:", "user:"), KEY, "/db/user is damaged"),
            (YAML, other, "not encrypted for age1"),
            (YAML, "age1public", "AGE-SECRET-KEY-1"),
            ("password: plain", KEY, "not encrypted by sops"),
        ] {
            let error = decrypt(file, key).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
