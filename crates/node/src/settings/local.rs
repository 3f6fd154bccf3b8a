//! A member's own values of the cluster's settings: reading them, sharing the first member's, and warning about those
//! that the cluster overrides.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow};
use engenho_host::failure::{Failure, FailureKind};
use engenho_member::api::member_name;
use revoada_core::{Class, MemberId, format};
use tokio::time::Instant;

use super::document::Document;
use super::failed;
use super::follower::Settings;
use super::keys::{self, REPOSITORY, S3_CREDENTIALS};
use super::plan::OwnValues;
use super::record::{Author, Edits, Entry, Record, Value};
use super::wire::MemberView;
use crate::cli::{ConfigKey, EffectiveConfig, Origin};

/// Interval between reads of the files. A change counts once two reads agree, so that a half-written file is skipped.
const INTERVAL: Duration = Duration::from_secs(1);
/// Delay before edits that failed are sent again, and before the members are asked again what they inherit.
const RETRY: Duration = Duration::from_secs(10);

/// The user that the history names for the first member's values.
const USER: &str = "its configuration";

/// Returns a member's own value of a key, if it has one.
fn read(key: &ConfigKey, own: &EffectiveConfig) -> Option<Result<Value, Failure>> {
    let values = own.values(&key.name);
    let value = if own.origin(&key.name) != Origin::Default {
        // A second read of a pipe would find it empty.
        match values.iter().find(|path| key.is_path && !Path::new(path).is_file()) {
            Some(path) => Err(anyhow!("{path} is not a regular file")),
            None => Value::read(key, &keys::without_userinfo(&key.name, values)),
        }
    } else {
        let mut locations = ["snapshot-s3", REPOSITORY].into_iter().flat_map(|key| own.values(key));
        if key.name != S3_CREDENTIALS || !locations.any(|location| location.starts_with("s3://")) {
            return None;
        }
        Document::of_s3_environment().map(|file| Value {
            file: Some(file),
            ..Value::default()
        })
    };
    Some(value.map_err(|error| failed(format!("{error:#}"))))
}

/// Returns all of a member's own values.
pub fn read_all(own: &EffectiveConfig) -> OwnValues {
    let values = keys::storable().filter_map(|key| Some((key.name.clone(), read(key, own)?)));
    values.collect()
}

/// Returns the source of an own value, for display.
pub fn describe_origin(key: &str, own: &EffectiveConfig) -> String {
    match own.origin(key) {
        Origin::Default if key == S3_CREDENTIALS => "the AWS_* variables or profile".to_owned(),
        _ => own.describe_origin(key),
    }
}

impl Settings {
    /// Returns the own configuration that is in effect for a key: the reloaded one, or else that of the start.
    pub(super) fn own_config<'a>(&'a self, key: &ConfigKey, reloaded: &'a EffectiveConfig) -> &'a EffectiveConfig {
        if key.is_live() { reloaded } else { &self.started.own }
    }

    /// Returns the own values that this member uses now, or would use. Blocks.
    pub(super) fn own_now(&self) -> OwnValues {
        let reloaded = self.loaded.borrow().own.clone();
        let value = |key: &ConfigKey| match key.is_live() || keys::is_secret(&key.name) {
            true => read(key, self.own_config(key, &reloaded)),
            false => self.started.own_values.get(&key.name).cloned(),
        };
        let values = keys::storable().filter_map(|key| Some((key.name.clone(), value(key)?)));
        values.collect()
    }

    /// Stores this member's values in the cluster that it is creating, before any other member can ask for them.
    pub async fn share_as_founder(&self) -> Result<()> {
        let own = &self.started.own_values;
        if own.is_empty() || self.member.membership_view().state().level() < format::STORAGE {
            return Ok(());
        }
        let edits = Edits::from_iter(own.iter().map(|(key, value)| (key.clone(), value.clone().ok())));
        let mut written = self.replicas.write(edits, Author::Founder, USER, false).await;
        if written
            .as_ref()
            .is_err_and(|failure| failure.kind == FailureKind::Usage)
        {
            // The values follow once they are corrected.
            let marks = Edits::from_iter(own.keys().map(|key| (key.clone(), None)));
            written = self.replicas.write(marks, Author::Founder, USER, false).await;
        }
        let keys = written?.changed.join(", ");
        tracing::info!(keys, "stored settings for the members that join");
        Ok(())
    }

    /// Compares the member's own values with the cluster's, and updates those that follow it. Never returns.
    pub(super) async fn compare_own(self: std::sync::Arc<Self>) {
        let mut received = self.received.subscribe();
        let mut loaded = self.loaded.subscribe();
        let mut views = self.member.watch_membership_view();
        let mut seen = self.started.own_values.clone();
        let mut refused: Option<(Edits, Instant, String)> = None;
        let mut asked: Option<(Instant, Vec<MemberView>)> = None;
        loop {
            let now = received.borrow_and_update().clone();
            let record = now.record.filter(|_| now.is_fresh).unwrap_or_default();
            loaded.mark_unchanged();
            let mut is_watching = false;
            if record.entries.is_empty() {
                self.warnings.set("own settings", Vec::new());
            } else {
                let this = std::sync::Arc::clone(&self);
                let read = tokio::task::spawn_blocking(move || this.own_now()).await;
                let own = read.unwrap_or_else(|_| seen.clone());
                is_watching = own != seen
                    || own
                        .keys()
                        .any(|key| record.entries.contains_key(key) && names_file(key));
                if std::mem::replace(&mut seen, own) == seen {
                    let (mut edits, mut warnings) = self.compare(&record, &seen);
                    let removals = removals(&record, &edits);
                    asked = asked.filter(|(at, _)| !removals.is_empty() && at.elapsed() < RETRY);
                    if !removals.is_empty() && asked.is_none() {
                        let mut others = self.whole_view().await.members;
                        let me = member_name(&self.member, &self.member.id());
                        others.retain(|member| member.name != me);
                        asked = Some((Instant::now(), others));
                    }
                    let mut author = Author::Follower;
                    if let Some((_, others)) = &asked {
                        let inherited = inherited(&removals, others, record.revision);
                        warnings.extend(keep_protections(&mut edits, &inherited));
                        if inherited.iter().any(|key| edits.contains_key(*key)) {
                            author = Author::Withdrawal;
                        }
                        is_watching = true;
                    }
                    refused = refused.filter(|(old, at, _)| *old == edits && at.elapsed() < RETRY);
                    if !edits.is_empty() && refused.is_none() {
                        let written = self.replicas.write(edits.clone(), author, USER, false).await;
                        refused = written.err().map(|failure| (edits, Instant::now(), failure.message));
                    }
                    if let Some((edits, _, error)) = &refused {
                        warnings.push(not_shared(&Vec::from_iter(edits.keys().cloned()).join(", "), error));
                        is_watching = true;
                    }
                    self.warnings.set("own settings", warnings);
                }
            }
            if is_watching {
                tokio::time::sleep(INTERVAL).await;
            } else {
                tokio::select! {
                    _ = received.changed() => {}
                    _ = loaded.changed() => {}
                    Ok(()) = views.changed() => {}
                }
            }
        }
    }

    /// Returns the edits for the entries that follow this member, and the warnings.
    fn compare(&self, record: &Record, own: &OwnValues) -> (Edits, Vec<String>) {
        let loaded = self.loaded.borrow();
        let mut edits = Edits::new();
        let mut warnings = Vec::from_iter(withdrawal_warning(record, own));
        let view = self.member.membership_view();
        let is_alone = view.members().len() == 1;
        let is_control = |id: &MemberId| view.members().contains(id) && view.chain().class(id) == Some(Class::Control);
        for (key, entry) in record.entries.iter().filter(|(key, _)| keys::find(key).is_some()) {
            let is_mine = entry.follows == Some(self.member.id());
            match own.get(key).cloned().transpose() {
                Ok(value) if value == entry.value => {}
                // The reload has refused the file, and warns.
                Ok(_) if is_mine && loaded.errors.contains_key(key.as_str()) => {}
                Ok(value) if is_mine => drop(edits.insert(key.clone(), value)),
                Err(_) if is_mine && is_alone => {}
                Err(error) if is_mine => warnings.push(not_shared(key, &error.message)),
                Ok(Some(_)) | Err(_) if entry.follows.is_none() => warnings.push(format!(
                    "the cluster's {key} overrides the different value from {}: remove that, or store it with \
                     `engenho config adopt {key}`",
                    describe_origin(key, &loaded.own)
                )),
                Ok(Some(_)) if is_orphaned(entry, is_control) => warnings.push(format!(
                    "the value of {key} from {} differs from the one that the cluster kept from its first member, and \
                     wins on this member: store it with `engenho config adopt {key}`, or remove it to use the old one",
                    describe_origin(key, &loaded.own)
                )),
                Ok(None) if is_orphaned(entry, is_control) && keys::guards_access(key) && names_file(key) => {
                    warnings.push(format!(
                        "this member uses a copy of the first member's {key}, which no longer follows that file: \
                         store the current file with `engenho config set`, or run `engenho config unset {key}`"
                    ));
                }
                Ok(Some(_)) if entry.value.is_some() => warnings.push(format!(
                    "the value of {key} from {} differs from the cluster's, and wins on this member: remove it, or \
                     choose one value with `engenho config set`",
                    describe_origin(key, &loaded.own)
                )),
                _ => {}
            }
        }
        (edits, warnings)
    }
}

/// Returns the keys that `edits` removes, and whose values are not the default.
fn removals(record: &Record, edits: &Edits) -> Vec<String> {
    let is_set = |name: &str| {
        let value = record.value(name).zip(keys::find(name));
        value.is_some_and(|(value, key)| value.file.is_some() || value.values != key.default)
    };
    let removed = edits.iter().filter(|(key, value)| value.is_none() && is_set(key));
    removed.map(|(key, _)| key.clone()).collect()
}

/// Returns the keys that another member inherits, or may inherit.
fn inherited<'a>(keys: &'a [String], others: &[MemberView], revision: u64) -> Vec<&'a str> {
    let is_inherited = |key: &&str| {
        let mut used = others.iter().filter_map(|member| member.effective(key, revision));
        // The source is empty if the member has no current report.
        used.any(|effective| matches!(&*effective.source, "cluster" | ""))
    };
    keys.iter().map(String::as_str).filter(is_inherited).collect()
}

/// Drops the removals of the protective settings among `inherited`, and returns the warning about them.
fn keep_protections(edits: &mut Edits, inherited: &[&str]) -> Option<String> {
    // The names are invalid without their CA, and must not prevent its revocation.
    let revokes_proxy = edits.get(keys::PROXY_CA).is_some_and(Option::is_none);
    let mut kept = inherited.to_vec();
    kept.retain(|key| keys::is_protective(key) && !(revokes_proxy && *key == keys::PROXY_NAMES));
    edits.retain(|key, _| !kept.contains(&key.as_str()));
    (!kept.is_empty()).then(|| {
        format!(
            "this member no longer sets {}, but the members that inherited the value keep it: set it again, or remove \
             it from them with `engenho config unset {}`",
            kept.join(", "),
            kept.join(" ")
        )
    })
}

/// Returns the warning about the settings that a member lacks since the first member has removed them.
fn withdrawal_warning(record: &Record, own: &OwnValues) -> Option<String> {
    let entries = record.entries.iter();
    let lost = entries.filter(|(key, entry)| entry.withdrawn && !own.contains_key(*key));
    let lost = Vec::from_iter(lost.map(|(key, _)| key.as_str()));
    (!lost.is_empty()).then(|| {
        format!(
            "the first member no longer sets {}, so the members that inherited the value have lost it: set it there \
             again or with `engenho config set`, or confirm the removal with `engenho config unset {}`",
            lost.join(", "),
            lost.join(" ")
        )
    })
}

/// Returns whether an inherited value can no longer be updated by the first member.
fn is_orphaned(entry: &Entry, is_control: impl Fn(&MemberId) -> bool) -> bool {
    entry.value.is_some() && entry.follows.is_some_and(|founder| !is_control(&founder))
}

fn names_file(key: &str) -> bool {
    keys::find(key).is_some_and(|key| key.is_path)
}

fn not_shared(keys: &str, error: &str) -> String {
    format!("the other members do not have this member's current {keys}: {error}")
}

#[cfg(test)]
mod tests {
    use super::super::record::tests::{FOUNDER, edit, file, text};
    use super::*;

    /// Returns the keys that stay when the first member drops all of `record` but `staying`.
    fn held_back(record: &Record, staying: &str) -> Vec<String> {
        let dropped = Vec::from_iter(record.entries.keys().filter(|key| *key != staying).cloned());
        let mut edits = Edits::from_iter(dropped.iter().map(|key| (key.clone(), None)));
        let removals = removals(record, &edits);
        let warning = keep_protections(&mut edits, &Vec::from_iter(removals.iter().map(String::as_str)));
        let kept = Vec::from_iter(dropped.into_iter().filter(|key| !edits.contains_key(key)));
        assert!(warning.unwrap().contains(&format!("unset {}`", kept.join(" "))));
        kept
    }

    #[test]
    fn only_removals_of_protections_are_held_back() {
        let mut record = Record::default();
        for (key, value) in [
            ("audit-policy", file("a")),
            ("pod-encryption", text("off")),
            ("profile", text("hardened")),
            ("store-quota", text("1Gi")),
            ("token-auth-file", file("a")),
            (keys::PROXY_CA, file("a")),
            (keys::PROXY_NAMES, text("proxy")),
        ] {
            edit(&mut record, Author::Founder, key, Some(value));
        }
        assert_eq!(held_back(&record, ""), ["audit-policy", "profile"]);
        assert_eq!(
            held_back(&record, keys::PROXY_CA),
            ["audit-policy", "profile", keys::PROXY_NAMES]
        );
        let change = Edits::from([("audit-policy".to_owned(), Some(file("b")))]);
        assert!(removals(&record, &change).is_empty());
    }

    #[test]
    fn backups_go_on_when_the_first_member_drops_their_settings() {
        let mut record = Record::default();
        for (key, value) in [
            (S3_CREDENTIALS, file("a")),
            ("snapshot-interval", text("1h")),
            ("snapshot-s3", text("s3://bucket")),
            (keys::PASSPHRASE, file("a")),
            (REPOSITORY, text("/mnt")),
        ] {
            edit(&mut record, Author::Founder, key, Some(value));
        }
        assert!(held_back(&record, "").iter().eq(record.entries.keys()));
    }

    #[test]
    fn member_without_a_current_report_may_inherit_a_value() {
        use serde_json::json;
        let report = |source| json!({"report": {"revision": 1, "settings": {"profile": {"source": source}}}});
        for (member, may_inherit) in [
            (report("cluster"), true),
            (json!({"class": Class::Control, "down": true}), true),
            (json!({"class": Class::Witness, "down": true}), false),
            (report("--profile"), false),
        ] {
            let others = [serde_json::from_value(member).unwrap()];
            let count = inherited(&["profile".to_owned()], &others, 1).len();
            assert_eq!(count, usize::from(may_inherit), "{others:?}");
        }
    }

    #[test]
    fn withdrawn_value_is_warned_of_until_it_returns_or_is_unset() {
        let key = "authentication-config";
        let warning = |record: &Record| withdrawal_warning(&record.for_class(Class::Control), &OwnValues::new());
        for (author, value) in [(Author::Follower, Some(file("b"))), (Author::Command, None)] {
            let mut record = Record::default();
            edit(&mut record, Author::Founder, key, Some(file("a")));
            let mut unused = record.clone();
            edit(&mut unused, Author::Follower, key, None);
            assert_eq!(warning(&unused), None);

            edit(&mut record, Author::Withdrawal, key, None);
            assert!(record.value(key).is_none());
            assert!(warning(&record).unwrap().contains("config unset authentication-config"));
            let own = OwnValues::from([(key.to_owned(), Ok(file("c")))]);
            assert_eq!(withdrawal_warning(&record, &own), None);
            assert!(edit(&mut record, author, key, value));
            assert_eq!(warning(&record), None);
        }
    }

    #[test]
    fn inherited_value_is_orphaned_by_a_departure_or_a_restore() {
        let key = "token-auth-file";
        let mut record = Record::default();
        let is_founder = |id: &MemberId| *id == FOUNDER;
        edit(&mut record, Author::Founder, key, Some(file("a")));
        assert!(!is_orphaned(&record.entries[key], is_founder));
        assert!(is_orphaned(&record.entries[key], |_| false));
        record.enter_epoch(1);
        assert!(is_orphaned(&record.entries[key], is_founder));
        edit(&mut record, Author::Command, key, Some(file("a")));
        assert!(!is_orphaned(&record.entries[key], |_| false));
    }
}
