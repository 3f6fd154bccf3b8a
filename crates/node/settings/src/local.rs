//! A member's flags for the cluster's settings: reading them, seeding a new cluster with them, and the alarm for those
//! that differ from the store.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow};
use engenho_cli::effective::{ConfigKey, EffectiveConfig, Origin};
use foundation::failure::Failure;
use foundation::finding::Finding;
use revoada_core::format;

use super::document::Document;
use super::failed;
use super::follower::Settings;
use super::keys::{self, BACKUP, REPOSITORY, S3_CREDENTIALS};
use super::plan::{self, OwnValues, Values};
use super::record::{Author, Record, Value, as_edits};

/// Interval between reads of the files. A change counts once two reads agree, so that a half-written file is skipped.
const INTERVAL: Duration = Duration::from_secs(1);

/// Returns a member's own value of a key, if it has one.
fn read(key: &ConfigKey, own: &EffectiveConfig) -> Option<Result<Value, Failure>> {
    let values = own.values(&key.name);
    // A configuration file may have the names without a CA, and they have no effect then.
    if key.name == keys::PROXY_NAMES && own.values(keys::PROXY_CA).is_empty() {
        return None;
    }
    let value = if own.origin(&key.name) != Origin::Default {
        // A second read of a pipe would find it empty.
        match values.iter().find(|path| key.is_path && !Path::new(path).is_file()) {
            Some(path) => Err(anyhow!("{path} is not a regular file")),
            None => Value::read(key, &keys::without_userinfo(&key.name, values)),
        }
    } else {
        let mut locations = ["snapshot-s3", REPOSITORY, BACKUP]
            .into_iter()
            .flat_map(|key| own.values(key));
        if key.name != S3_CREDENTIALS || !locations.any(|location| location.starts_with("s3://")) {
            return None;
        }
        let file = Document::of_s3_environment();
        // Temporary credentials would expire in the store.
        if file.as_ref().is_ok_and(|file| file.text.contains("AWS_SESSION_TOKEN=")) {
            return None;
        }
        file.map(|file| Value {
            file: Some(file),
            ..Value::default()
        })
    };
    Some(value.map_err(|error| failed(format!("{error:#}"))))
}

/// Returns all of a member's own values.
pub(crate) fn read_all(own: &EffectiveConfig) -> OwnValues {
    let values = keys::storable().filter_map(|key| Some((key.name.clone(), read(key, own)?)));
    values.collect()
}

/// Returns the source of an own value, for display.
pub(crate) fn describe_origin(key: &str, own: &EffectiveConfig) -> String {
    match own.origin(key) {
        Origin::Default if key == S3_CREDENTIALS => "the AWS_* variables or profile".to_owned(),
        _ => own.describe_origin(key),
    }
}

/// Returns the argument of `engenho config set` for a flag. Values other than paths can have passwords.
pub(crate) fn as_argument(key: &str, own: &EffectiveConfig) -> String {
    match own.values(key) {
        [path] if names_file(key) => format!("{key}={path}"),
        _ if names_file(key) => format!("{key}=FILE"),
        _ => format!("{key}=VALUE"),
    }
}

fn names_file(key: &str) -> bool {
    keys::find(key).is_some_and(|key| key.is_path)
}

impl Settings {
    /// Returns the own configuration that is in effect for a key: the reloaded one, or else that of the start.
    pub(super) fn own_config<'a>(&'a self, key: &ConfigKey, reloaded: &'a EffectiveConfig) -> &'a EffectiveConfig {
        if key.is_live() { reloaded } else { &self.started.own }
    }

    /// Returns the values of the flags as they are now.
    pub(super) async fn flags_now(&self) -> Result<OwnValues, Failure> {
        let reloaded = self.loaded.borrow().own.clone();
        let reading = tokio::task::spawn_blocking(move || read_all(&reloaded));
        reading.await.map_err(failed)
    }

    /// Returns the own values that the running member uses, unless the record decides their keys.
    pub(super) async fn own_now(&self) -> Result<OwnValues, Failure> {
        let reloaded = self.loaded.borrow().own.clone();
        let started = self.started.own.clone();
        let mut at_start = self.started.own_values.clone();
        let reading = tokio::task::spawn_blocking(move || {
            let values = keys::storable().filter_map(|key| {
                let value = match key.is_live() {
                    true => read(key, &reloaded),
                    false if keys::is_read_at_each_use(&key.name) => read(key, &started),
                    false => at_start.remove(&key.name),
                };
                Some((key.name.clone(), value?))
            });
            values.collect()
        });
        reading.await.map_err(failed)
    }

    /// Stores this member's flags in the cluster that it is creating, before any other member can ask for them.
    pub async fn seed(&self) -> Result<(), Failure> {
        let is_complete = format::has_custody(self.member.level());
        let own = self.started.own_values.iter();
        let values = Values::from_iter(own.filter_map(|(key, value)| Some((key.clone(), value.clone().ok()?))));
        if !is_complete && values.is_empty() {
            return Ok(());
        }
        let change = |record: &mut Record, stamp| {
            record.edit(&as_edits(&values), Author::Founder, self.member.id(), stamp);
            record.complete = is_complete;
            record
                .generated_passphrase
                .clone_from(&self.started.generated_passphrase);
            Ok(())
        };
        self.replicas.complete("its flags", change).await
    }

    /// Raises the alarm while the member's flags differ from the store. Never returns.
    pub(super) async fn compare_flags(&self) {
        let mut received = self.received.subscribe();
        let mut loaded = self.loaded.subscribe();
        let mut views = self.member.watch_membership_view();
        let mut seen = self.started.own_values.clone();
        let in_use = &self.started.in_use.own;
        let reads_own_files = in_use.keys().any(|key| keys::is_read_at_each_use(key));
        loop {
            let part = received.borrow_and_update().record.clone().unwrap_or_default();
            loaded.mark_unchanged();
            let flags = self.flags_now().await.unwrap_or_else(|_| seen.clone());
            let is_settled = std::mem::replace(&mut seen, flags) == seen;
            if is_settled {
                self.findings.set("flags", self.alarms(&part, &seen));
            }
            if reads_own_files && let Ok(now) = self.own_now().await {
                let edited = in_use.keys().filter(|key| now.get(*key) != in_use.get(*key));
                let edited = BTreeSet::from_iter(edited.cloned());
                if *self.edited.borrow() != edited {
                    self.edited.send_replace(edited);
                }
            }
            let is_watching = reads_own_files || seen.keys().any(|key| names_file(key));
            tokio::select! {
                _ = received.changed(), if is_settled => {}
                _ = loaded.changed(), if is_settled => {}
                Ok(()) = views.changed(), if is_settled => {}
                () = tokio::time::sleep(INTERVAL), if !is_settled => {}
                () = foundation::tick::next(INTERVAL), if is_settled && is_watching => {}
            }
        }
    }

    fn alarms(&self, part: &Record, flags: &OwnValues) -> Vec<Finding> {
        let differ = |message: String, remedy: String| Finding::alarm("SettingsDiffer", message, remedy);
        let own = &self.loaded.borrow().own.clone();
        let is_alone = self.member.membership_view().members().len() == 1;
        let mut alarms = Vec::new();
        for key in plan::conflicts(part, flags) {
            let effect = match part.decides(key) {
                true => "has no effect",
                false if is_alone => continue,
                false => "applies only to this member",
            };
            let fault = match flags.get(key) {
                Some(Err(_)) => "is unreadable",
                _ => "differs from the cluster's",
            };
            let message = format!("the {key} from {} {fault}, and {effect}", describe_origin(key, own));
            let remedy = format!(
                "run `engenho config set {}` to change it on all members, or remove it here",
                as_argument(key, own)
            );
            alarms.push(differ(message, remedy));
        }
        if !part.complete && flags.contains_key(BACKUP) && !format::has_custody(self.member.level()) {
            let message = "the setting backup has no effect below format level 7";
            let remedy = "upgrade all members, and run `engenho upgrade finalize`";
            alarms.push(Finding::warning("SettingNotApplied", message, remedy));
        }
        for key in plan::dropped(part, self.member.id(), flags) {
            alarms.push(differ(
                format!("this member no longer sets {key}, but the cluster's copy stays in effect"),
                format!("run `engenho config unset {key}` to revoke it, or `engenho config set` to keep it"),
            ));
        }
        for key in &part.disputed {
            let message = format!("the members have had different values of {key} since before the upgrade");
            let remedy = format!("see `engenho config get {key}`, and choose one with `engenho config set` or `unset`");
            alarms.push(differ(message, remedy).about("setting", key));
        }
        alarms
    }
}
