//! Creation of a repository by several processes at once.
//!
//! The key and the configuration must come from the same process. Each proposes both in one file, the first proposal
//! wins, and everybody installs it. It is removed only once the configuration exists.

use std::sync::Arc;

use bytes::Bytes;
use rustic_core::repofile::MasterKey;
use rustic_core::{ConfigOptions, Credentials, FileType, KeyOptions};

use crate::backend::Backend;
use crate::error::{Error, Result};
use crate::key_file;
use crate::storage::{CONFIG, Storage, file_name, hash};

/// Holds [`VERSION`], the key file as one line of JSON, and the configuration.
const PROPOSAL: &str = "engenho-init";
const VERSION: &[u8] = b"version 1\n";

/// Several packs are in memory at a time, and each is uploaded with one request.
const PACK_SIZE: &str = "8MiB";

pub(crate) fn create_if_absent(storage: &Arc<dyn Storage>, passphrase: &str) -> Result<()> {
    if storage.exists(CONFIG)? {
        return Ok(());
    }
    if passphrase.is_empty() {
        return Err(Error::InvalidInput(
            "the passphrase of the backup repository is empty: set one",
        ));
    }
    let was_empty = storage.is_empty()?;
    if was_empty {
        match propose(storage, passphrase) {
            Ok(proposal) => storage.write_if_absent(PROPOSAL, proposal)?,
            Err(_) if storage.exists(CONFIG)? => return Ok(()),
            Err(error) => return Err(error),
        }
    }
    // A proposal that is read before the configuration exists is the first one.
    let proposal = storage.read(PROPOSAL, None)?;
    if !storage.exists(CONFIG)? {
        let proposal = proposal.ok_or_else(|| {
            if was_empty {
                Error::Locked {
                    holder: "its creator".to_owned(),
                }
            } else {
                Error::NotEmpty {
                    location: storage.location(),
                }
            }
        })?;
        if !proposal.starts_with(VERSION) {
            return Err(Error::UnknownVersion {
                location: storage.location(),
            });
        }
        let proposal = proposal.slice(VERSION.len()..);
        let end = proposal
            .iter()
            .position(|byte| *byte == b'\n')
            .ok_or_else(|| Error::Format(format!("{PROPOSAL} is damaged")))?;
        storage.write(
            &file_name(FileType::Key, &hash(&proposal[..end])),
            proposal.slice(..end),
        )?;
        storage.write(CONFIG, proposal.slice(end + 1..))?;
    }
    match storage.remove(PROPOSAL) {
        // Nobody reads it while the configuration exists.
        Err(Error::DeletionRefused(_)) => Ok(()),
        removed => removed,
    }
}

fn propose(storage: &Arc<dyn Storage>, passphrase: &str) -> Result<Bytes> {
    let mut config = ConfigOptions::default();
    config.set_datapack_size = PACK_SIZE.parse().ok();
    config.set_datapack_growfactor = Some(0);
    config.set_treepack_growfactor = Some(0);
    let backend = Backend::new(storage, None);
    let key = MasterKey::new();
    let credentials = Credentials::Masterkey(key.clone());
    let created = backend
        .repository()?
        .init(&credentials, &KeyOptions::default(), &config);
    backend.outcome(created.map(drop).map_err(Error::from))?;
    let mut proposal = VERSION.to_vec();
    proposal.extend_from_slice(&key_file::encode(&key, passphrase)?);
    proposal.push(b'\n');
    proposal.extend_from_slice(&backend.withheld(FileType::Config)?);
    Ok(proposal.into())
}
