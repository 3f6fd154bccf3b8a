//! The setting `backup`: its generated passphrase, the edits that it forbids, and the test of a new destination.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_cli::effective::EffectiveConfig;
use engenho_member::api::member_name;
use engenho_member::keys::replicas;
use engenho_member::os::OsEntropy;
use engenho_points::Kit;
use engenho_points::child::{Absence, PROBE_DEADLINE, probe};
use foundation::failure::{Failure, FailureKind};
use futures_util::future::join_all;
use revoada::calls::{CallTable, Callers, Deferred, Json};
use revoada::mesh_call;
use revoada_core::env::Entropy;
use serde::{Deserialize, Serialize};

use super::document::{Document, MemoryFiles};
use super::follower::Settings;
use super::keys::{BACKUP, PASSPHRASE, REPOSITORY, S3_CREDENTIALS, S3_ENDPOINT};
use super::merge::Base;
use super::record::{Author, Edits, Record, Stamp, Value};
use super::{failed, failure, keys};

/// The settings that open the destination.
const ACCESS_KEYS: [&str; 5] = [BACKUP, PASSPHRASE, S3_CREDENTIALS, S3_ENDPOINT, "s3-region"];

/// Returns the ID of the repository that a member finds at a kit's destination.
#[derive(Serialize, Deserialize)]
struct FindRepository(Kit);

mesh_call!(FindRepository as Json => Result<Option<String>, String> as Json, "settings-backup", Callers::Control);

pub(super) fn register_calls(table: &mut CallTable, settings: &Deferred<Settings>) {
    table.add_deferred(settings, |_, _, FindRepository(kit)| async move {
        Ok(probe(&kit, Absence::Passes).await.map_err(|error| format!("{error:#}")))
    });
}

/// Returns a passphrase of 256 random bits.
pub(crate) fn generate() -> Document {
    let mut bytes = [0; 32];
    OsEntropy.fill(&mut bytes);
    Document {
        text: engenho_points::generated_passphrase(bytes),
        includes: Vec::new(),
    }
}

fn location(record: &Record) -> Option<&String> {
    record.value(BACKUP)?.values.first()
}

/// Returns the reason that `edits` must not lead from `before` to `after`, if there is one.
pub(crate) fn obstacle(edits: &Edits, before: &Record, after: &Record) -> Option<String> {
    let location = location(after)?;
    if has_destination(before, location) && before.value(PASSPHRASE).is_some() && after.value(PASSPHRASE).is_none() {
        return Some(format!(
            "{PASSPHRASE} opens the recovery points in {location}: run `engenho config unset backup` first"
        ));
    }
    let is_touched = ACCESS_KEYS.iter().any(|key| edits.contains_key(*key));
    if is_touched && location.starts_with("s3://") && after.value(S3_CREDENTIALS).is_none() {
        return Some(format!(
            "backup in S3 needs credentials that all control members and the kit have: set {S3_CREDENTIALS} too"
        ));
    }
    let mut shared = ACCESS_KEYS.iter().chain(&[REPOSITORY, "snapshot-passphrase-file"]);
    let disputed = shared.find(|key| edits.contains_key(BACKUP) && after.exceptions.contains_key(**key))?;
    Some(format!(
        "the members have kept different values of {disputed} since the upgrade: set or unset it in the same command"
    ))
}

fn has_destination(record: &Record, other: &str) -> bool {
    location(record).is_some_and(|own| own.trim_end_matches('/') == other.trim_end_matches('/'))
}

/// Returns the kit of a record's destination. Blocks.
fn kit_of(base: &Base, record: &Record) -> Result<Kit> {
    let files = MemoryFiles::default();
    let merged = base.build(&EffectiveConfig::default(), &record.values(), &files)?;
    let schedule = merged.config.volume_backups.schedule.context("backup has no effect")?;
    let credentials_file = merged.effective.values(S3_CREDENTIALS).first().map(Path::new);
    Kit::of_settings(&schedule.repository, credentials_file)
}

/// Returns the edits that give the cluster the destination of a kit, with its S3 settings. Blocks.
fn edits_of(kit: &Kit) -> Result<Edits> {
    let value = |name: &str, text: Option<&String>| -> Result<(String, Option<Value>)> {
        let key = keys::require(name)?;
        let value = text.map(|text| Value::read(key, std::slice::from_ref(text)));
        Ok((name.to_owned(), value.transpose()?))
    };
    let mut edits = Edits::from([value(BACKUP, Some(&kit.destination))?, value(REPOSITORY, None)?]);
    if let Some(s3) = &kit.s3 {
        let credentials = kit.with_credentials_file(|path| {
            value(S3_CREDENTIALS, path.map(|path| path.display().to_string()).as_ref())
        })?;
        edits.extend([
            credentials?,
            value(S3_ENDPOINT, s3.endpoint.as_ref())?,
            value("s3-region", s3.region.as_ref())?,
        ]);
    }
    Ok(edits)
}

impl Settings {
    /// Stores the destination of the kit that has restored the cluster, if the backups have moved there. It is not
    /// tested, because the restore has read it, and it may not take writes yet.
    pub async fn store_destination(self: Arc<Self>, kit: Kit) -> Result<(), Failure> {
        let (record, _) = self.replicas.read().await?;
        let base = self.started.base.clone();
        let edits = tokio::task::spawn_blocking(move || {
            let has_moved = !kit_of(&base, &record).is_ok_and(|own| own.address() == kit.address());
            has_moved.then(|| edits_of(&kit)).transpose()
        });
        let edits = edits.await.map_err(failed)?;
        if let Some(edits) = edits.map_err(|error| failure(FailureKind::Usage, format!("{error:#}")))? {
            self.replicas.write(edits, "engenho restore --kit", false).await?;
        }
        Ok(())
    }

    /// Refuses edits after which the destination would not open on every replica that answers. It creates the
    /// repository of a new destination, except in a dry run.
    pub(super) async fn check_destination(&self, before: &Record, edits: &Edits, dry_run: bool) -> Result<(), Failure> {
        let mut after = before.clone();
        let changed = after.edit(edits, Author::Command, self.member.id(), Stamp::default());
        let is_affected = changed.iter().any(|key| ACCESS_KEYS.contains(&key.as_str()));
        let Some(location) = location(&after).filter(|_| is_affected).cloned() else {
            return Ok(());
        };
        // The passphrase is stored first, so that no failure leaves a repository that nothing opens.
        after.generated_passphrase = match dry_run {
            true => after.generated_passphrase.or_else(|| Some(generate())),
            false => Some(self.replicas.generate_passphrase().await?),
        };
        let base = self.started.base.clone();
        let kit = tokio::task::spawn_blocking(move || kit_of(&base, &after)).await;
        let unusable = |error: anyhow::Error| {
            failure(
                FailureKind::Usage,
                format!("the backup destination is unusable: {error:#}"),
            )
        };
        let kit = kit.map_err(failed)?.map_err(unusable)?;
        let absence = match dry_run || has_destination(before, &location) {
            true => Absence::Passes,
            false => Absence::Creates,
        };
        let own = probe(&kit, absence).await.map_err(unusable)?;
        let request = FindRepository(kit);
        let deadline = PROBE_DEADLINE + Duration::from_secs(2);
        let peers = self.member.watch_peer_states().borrow().clone();
        let mut others = replicas(&self.member);
        others.retain(|id| peers.get(id).is_some_and(|peer| peer.liveness.is_alive()));
        let answers = join_all(others.iter().map(|id| self.member.request(*id, &request, deadline))).await;
        for (id, answer) in others.iter().zip(answers) {
            let name = member_name(&self.member, id);
            let message = match answer {
                Ok(Err(error)) => format!("the backup destination is unusable on {name}: {error}"),
                Ok(Ok(found)) if found != own => format!(
                    "{location} is another directory on {name}: mount the same share on every control member, or use S3"
                ),
                Ok(Ok(_)) | Err(_) => continue,
            };
            return Err(failure(FailureKind::Usage, message));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::{Class, MemberId};

    use super::*;

    const MEMBER: MemberId = MemberId([1; 32]);

    /// Applies `KEY=VALUE` and `KEY`, which is a removal.
    fn edit(record: &mut Record, words: &str) -> Result<(), String> {
        let parse = |word: &str| match word.split_once('=') {
            None => (word.to_owned(), None),
            Some((key, text)) => {
                let values = vec![text.to_owned()];
                (
                    key.to_owned(),
                    Some(Value {
                        values,
                        ..Value::default()
                    }),
                )
            }
        };
        let edits = Edits::from_iter(words.split(' ').map(parse));
        let mut after = record.clone();
        after.edit(&edits, Author::Command, MEMBER, Stamp::default());
        after.ensure_passphrase();
        obstacle(&edits, record, &after).map_or(Ok(()), Err)?;
        *record = after;
        Ok(())
    }

    fn complete() -> Record {
        Record {
            complete: true,
            ..Record::default()
        }
    }

    #[test]
    fn generated_passphrase_outlasts_every_edit_and_reaches_only_control_members() {
        let mut record = complete();
        edit(&mut record, "backup=/a").unwrap();
        let passphrase = record.values()[PASSPHRASE].clone();
        for words in [PASSPHRASE, "backup", "backup=/b volume-backup-passphrase-file=own"] {
            edit(&mut record, words).unwrap();
        }
        assert_eq!(record.values()[PASSPHRASE].values, ["own"]);
        assert!(edit(&mut record, PASSPHRASE).unwrap_err().contains("unset backup"));
        edit(&mut record, "backup=/a volume-backup-passphrase-file").unwrap();
        assert_eq!(record.for_class(Class::Control).values()[PASSPHRASE], passphrase);
        for class in [Class::Node, Class::Witness] {
            let part = serde_json::to_string(&record.for_member(MEMBER, class)).unwrap();
            assert!(!part.contains(&passphrase.file.as_ref().unwrap().text));
            assert_eq!(part.contains("\"/a\""), class == Class::Node);
        }
    }

    #[test]
    fn kit_in_s3_gives_the_settings_that_open_it() {
        let s3 = engenho_points::S3Access {
            endpoint: Some("https://moved.example.org".to_owned()),
            variables: [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            ..Default::default()
        };
        let kit = Kit {
            destination: "s3://moved".to_owned(),
            s3: Some(s3),
            ..Kit::default()
        };
        let edits = edits_of(&kit).unwrap();
        let value = |key: &str| edits[key].as_ref().unwrap();
        assert_eq!(value(BACKUP).values, ["s3://moved"]);
        assert_eq!(value(S3_ENDPOINT).values, ["https://moved.example.org"]);
        assert!(value(S3_CREDENTIALS).file.as_ref().unwrap().text.contains("secret"));
        assert_eq!((&edits["s3-region"], &edits[REPOSITORY]), (&None, &None));
    }

    #[test]
    fn backup_needs_stored_credentials_and_agreeing_members() {
        let mut record = complete();
        assert!(edit(&mut record, "backup=s3://b").unwrap_err().contains(S3_CREDENTIALS));
        record.exceptions.insert(REPOSITORY.to_owned(), [(MEMBER, None)].into());
        assert!(edit(&mut record, "backup=/a").unwrap_err().contains(REPOSITORY));
        edit(&mut record, "backup=/a volume-backup-repository").unwrap();
    }
}
