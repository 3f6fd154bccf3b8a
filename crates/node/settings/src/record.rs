//! The stored form of the cluster's settings, with their history.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, ensure};
use engenho_cli::effective::ConfigKey;
use revoada_core::{Class, MemberId};
use serde::{Deserialize, Serialize};

use super::document::Document;
use super::keys;
use super::plan::Values;

/// Number of changes that the history keeps.
const HISTORY_MAX: usize = 200;
const VALUES_BYTES_MAX: usize = 2048;
/// Stands for the member that seeded an entry in an earlier epoch.
const NOBODY: MemberId = MemberId([0; 32]);

/// The value of a setting.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Value {
    /// The texts of the flag, unless it names a file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<Document>,
    /// The digest that members gossip, which is also that of the original file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
}

impl Value {
    /// Returns the value of a flag with these texts. Reads the file, if it names one.
    pub fn read(key: &ConfigKey, values: &[String]) -> Result<Self> {
        let mut value = Self::default();
        match values {
            [path] if key.is_path => value.file = Some(Document::read(&key.name, Path::new(path))?),
            _ => value.values = values.to_vec(),
        }
        // In a list of names, an escaped comma joins neighbours.
        if !key.choices.is_empty() {
            value.values.sort();
            value.values.dedup();
        }
        if key.is_shared() {
            value.digest = crate::source::digest(key, values);
        }
        Ok(value)
    }

    /// Checks that a received value has the form of its key.
    pub fn check(&self, key: &ConfigKey) -> Result<()> {
        ensure!(
            self.file.is_some() == key.is_path && (key.is_list || self.values.len() == usize::from(!key.is_path)),
            "it has the wrong type: use the engenho version of the members"
        );
        ensure!(
            !key.is_switch || self.values == ["true"] || self.values == ["false"],
            "it is a switch: use true or false"
        );
        ensure!(
            key.name != keys::S3_ENDPOINT || !self.values.iter().any(|url| url.contains('@')),
            "it has a user or password, which `engenho config get` would show: use https://HOST[:PORT], and put the keys \
             in s3-credentials-file"
        );
        let bytes: usize = self.values.iter().chain(&self.digest).map(|text| text.len() + 1).sum();
        ensure!(bytes <= VALUES_BYTES_MAX, "it is longer than {VALUES_BYTES_MAX} bytes");
        self.file.as_ref().map_or(Ok(()), |file| file.check(&key.name))
    }

    /// Returns a text for display, which reveals nothing of a secret.
    pub fn describe(&self, key: &str) -> String {
        match &self.file {
            _ if keys::is_secret(key) => "(secret)".to_owned(),
            Some(file) => format!("(file {})", &blake3::hash(file.text.as_bytes()).to_hex()[..8]),
            None if self.values.is_empty() => "(none)".to_owned(),
            None => self.values.join(","),
        }
    }
}

/// The circumstances of a change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Stamp {
    pub revision: u64,
    pub time_ms: u64,
    pub user: String,
    /// Name of the member that took the request.
    pub member: String,
}

/// A stored setting.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Entry {
    /// Only engenho 0.4.0 stores `None`.
    pub value: Option<Value>,
    /// The member whose flag the value came from, until a command sets it.
    #[serde(rename = "follows")]
    pub seeded_by: Option<MemberId>,
    pub changed: Stamp,
}

/// An item of the history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Change {
    pub key: String,
    /// The description of the new value; `None` for a removal.
    pub value: Option<String>,
    pub changed: Stamp,
}

/// The source of an edit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Author {
    /// An administrator's command.
    Command,
    /// A member's flags, at the cluster's creation or its upgrade. It also stands for the other authors of engenho 0.4.0.
    #[serde(other)]
    Founder,
}

/// New values by key. `None` removes the value.
pub type Edits = BTreeMap<String, Option<Value>>;

/// Returns the edits that store `values`.
pub(crate) fn as_edits(values: &Values) -> Edits {
    Edits::from_iter(values.iter().map(|(key, value)| (key.clone(), Some(value.clone()))))
}

/// All settings of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// Number of writes so far.
    pub revision: u64,
    /// The cluster's epoch. Zero in a member's part.
    pub epoch: u64,
    pub entries: BTreeMap<String, Entry>,
    /// Oldest first.
    pub history: Vec<Change>,
    /// Set in the part for a member of this class.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub class: Option<Class>,
    /// The record has all settings, so the members' flags have no effect.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub complete: bool,
    /// The values that single members had before the upgrade, by key. They last until a command changes the key.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub exceptions: BTreeMap<String, BTreeMap<MemberId, Option<Value>>>,
    /// In a control member's part, the security settings that have exceptions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub disputed: Vec<String>,
    /// The passphrase of `backup`, unless one is stored. It is no entry, so that no edit can change or remove it.
    #[serde(rename = "generatedPassphrase", skip_serializing_if = "Option::is_none")]
    pub generated_passphrase: Option<Document>,
}

impl Record {
    pub(crate) fn value(&self, key: &str) -> Option<&Value> {
        self.entries.get(key)?.value.as_ref()
    }

    /// Returns the complete record with these values of the flags of `member`.
    pub(crate) fn seed(values: &Values, member: MemberId) -> Self {
        let mut record = Self {
            complete: true,
            ..Self::default()
        };
        record.edit(&as_edits(values), Author::Founder, member, Stamp::default());
        record.ensure_passphrase();
        record
    }

    /// Generates the passphrase of `backup`, if that is set and there is none.
    pub(crate) fn ensure_passphrase(&mut self) {
        if self.value(keys::BACKUP).is_some() || self.exceptions.contains_key(keys::BACKUP) {
            self.generated_passphrase.get_or_insert_with(super::backup::generate);
        }
    }

    /// Returns the values of the keys that this release knows.
    pub(crate) fn values(&self) -> Values {
        let known = self.entries.iter().filter(|(key, _)| keys::find(key).is_some());
        let mut values = Values::from_iter(known.filter_map(|(key, entry)| Some((key.clone(), entry.value.clone()?))));
        if self.generated_passphrase.is_some() && values.contains_key(keys::BACKUP) {
            values.entry(keys::PASSPHRASE.to_owned()).or_insert_with(|| Value {
                file: self.generated_passphrase.clone(),
                ..Value::default()
            });
        }
        values
    }

    /// Returns whether a member's flag for this key has no effect.
    pub(crate) fn decides(&self, key: &str) -> bool {
        self.complete || self.entries.get(key).is_some_and(|entry| entry.seeded_by.is_none())
    }

    /// Drops the exceptions of those that are no longer members.
    pub(crate) fn keep_exceptions(&mut self, is_member: impl Fn(&MemberId) -> bool) {
        self.exceptions.retain(|_, members| {
            members.retain(|id, _| is_member(id));
            !members.is_empty()
        });
    }

    /// Forgets who seeded the entries after a restore or a recovery, because that member may be a new machine.
    pub(crate) fn enter_epoch(&mut self, epoch: u64) {
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.entries.retain(|_, entry| entry.value.is_some());
            for entry in self.entries.values_mut() {
                entry.seeded_by = entry.seeded_by.and(Some(NOBODY));
            }
        }
    }

    /// Applies the edits that `member` sends, and returns the keys that changed.
    pub(crate) fn edit(&mut self, edits: &Edits, author: Author, member: MemberId, mut stamp: Stamp) -> Vec<String> {
        stamp.revision = self.revision + 1;
        let seeded_by = (author == Author::Founder).then_some(member);
        let mut changed = Vec::new();
        for (key, value) in edits {
            let before = self.entries.get(key);
            if author == Author::Founder && before.is_some_and(|entry| entry.seeded_by.is_none()) {
                continue;
            }
            let is_equal = before.map_or(value.is_none(), |entry| {
                entry.value == *value && entry.seeded_by == seeded_by
            });
            if self.exceptions.remove(key).is_none() && is_equal {
                continue;
            }
            let entry = Entry {
                value: value.clone(),
                seeded_by,
                changed: stamp.clone(),
            };
            match value {
                None => self.entries.remove(key),
                Some(_) => self.entries.insert(key.clone(), entry),
            };
            self.history.push(Change {
                key: key.clone(),
                value: value.as_ref().map(|value| value.describe(key)),
                changed: stamp.clone(),
            });
            changed.push(key.clone());
        }
        self.history.drain(..self.history.len().saturating_sub(HISTORY_MAX));
        self.revision += u64::from(!changed.is_empty());
        changed
    }

    /// Returns whether a member of `class` needs a setting.
    pub(crate) fn is_needed(&self, key: &str, class: Class) -> bool {
        if self.complete && class == Class::Node && keys::opens_backups(key) {
            // A part has it only for the node's own repository.
            return self.class == Some(Class::Node) && self.entries.contains_key(key);
        }
        let repository = self.value(keys::BACKUP).or(self.value(keys::REPOSITORY));
        let repository = repository.and_then(|value| value.values.first());
        keys::is_needed(key, class, repository.map(String::as_str))
    }

    /// Returns whether members of the class node must do without a setting. They are less trusted, so they get a
    /// secret only after an administrator's command. Until the record is complete, they may run a release without the
    /// backup relay, and get a repository only with its secrets.
    fn is_withheld(&self, key: &str) -> bool {
        let is_secret = |key: &str| {
            let entry = self.entries.get(key).filter(|_| self.is_needed(key, Class::Node));
            keys::is_secret(key) && entry.is_some_and(|entry| entry.seeded_by.is_some() && entry.value.is_some())
        };
        is_secret(key) || key == keys::REPOSITORY && (is_secret(keys::PASSPHRASE) || is_secret(keys::S3_CREDENTIALS))
    }

    /// Returns the seeded secrets that keep a repository which a command has stored from members of the class node.
    pub(super) fn secrets_blocking_repository(&self) -> Vec<&'static str> {
        let entry = self.entries.get(keys::REPOSITORY);
        let is_set = entry.is_some_and(|entry| entry.seeded_by.is_none());
        let secrets = [keys::PASSPHRASE, keys::S3_CREDENTIALS].into_iter();
        secrets.filter(|key| is_set && self.is_withheld(key)).collect()
    }

    /// Returns the part that a member of `class` gets.
    pub(crate) fn for_class(&self, class: Class) -> Self {
        let mut entries = self.entries.clone();
        entries.retain(|key, _| self.is_needed(key, class) && (class == Class::Control || !self.is_withheld(key)));
        Self {
            revision: self.revision,
            entries,
            class: Some(class),
            complete: self.complete,
            generated_passphrase: self.generated_passphrase.clone().filter(|_| class == Class::Control),
            ..Self::default()
        }
    }

    /// Returns the part for a member's class, with its exceptions.
    pub(crate) fn for_member(&self, member: MemberId, class: Class) -> Self {
        let mut part = self.for_class(class);
        let repositories = self.exceptions.get(keys::REPOSITORY);
        let own = repositories.and_then(|members| members.get(&member)?.as_ref());
        let has_own_repository = own.is_some() && own != self.value(keys::REPOSITORY);
        for (key, members) in &self.exceptions {
            if class == Class::Node && keys::opens_backups(key) && !has_own_repository {
                continue;
            }
            if class == Class::Control && keys::guards_access(key) {
                part.disputed.push(key.clone());
            }
            let Some(value) = members.get(&member).filter(|_| keys::may_be_needed(key, class)) else {
                continue;
            };
            let entry = Entry {
                value: value.clone(),
                seeded_by: Some(member),
                changed: Stamp::default(),
            };
            match value {
                None => part.entries.remove(key),
                Some(_) => part.entries.insert(key.clone(), entry),
            };
        }
        part
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) const FOUNDER: MemberId = MemberId([1; 32]);

    pub(crate) fn text(text: &str) -> Value {
        Value {
            values: vec![text.to_owned()],
            ..Value::default()
        }
    }

    pub(crate) fn file(text: &str) -> Value {
        Value {
            file: Some(Document {
                text: text.to_owned(),
                includes: Vec::new(),
            }),
            ..Value::default()
        }
    }

    pub(crate) fn edit(record: &mut Record, author: Author, key: &str, value: Option<Value>) -> bool {
        let edits = Edits::from([(key.to_owned(), value)]);
        !record.edit(&edits, author, FOUNDER, Stamp::default()).is_empty()
    }

    #[test]
    fn seed_does_not_replace_the_value_of_a_command() {
        let mut record = Record::default();
        assert!(edit(&mut record, Author::Founder, "profile", Some(text("a"))));
        assert!(edit(&mut record, Author::Command, "profile", Some(text("a"))));
        assert!(!edit(&mut record, Author::Command, "profile", Some(text("a"))));
        assert!(!edit(&mut record, Author::Founder, "profile", Some(text("b"))));
        assert!(edit(&mut record, Author::Command, "profile", None));
        assert!(!edit(&mut record, Author::Command, "profile", None));
        assert_eq!((record.revision, record.entries.len(), record.history.len()), (3, 0, 3));
    }

    #[test]
    fn authors_of_the_previous_release_are_no_commands() {
        for (name, author) in [("Command", Author::Command), ("Withdrawal", Author::Founder)] {
            assert_eq!(serde_json::from_value::<Author>(name.into()).unwrap(), author);
        }
    }

    #[test]
    fn s3_endpoint_with_a_password_is_refused() {
        let key = keys::find(keys::S3_ENDPOINT).unwrap();
        text("https://s3.test:9000").check(key).unwrap();
        let error = text("https://ana:hunter2@s3.test").check(key).unwrap_err().to_string();
        assert!(
            error.contains("s3-credentials-file") && !error.contains("hunter2"),
            "{error}"
        );
    }

    #[test]
    fn history_is_bounded_and_has_no_secret() {
        let mut record = Record::default();
        for number in 0..=HISTORY_MAX {
            let value = file(&format!("hunter{number}"));
            edit(&mut record, Author::Command, "token-auth-file", Some(value));
        }
        assert_eq!(record.history.len(), HISTORY_MAX);
        assert_eq!(record.history[0].value.as_deref(), Some("(secret)"));
        assert!(record.for_class(Class::Node).entries.is_empty());
    }

    #[test]
    fn node_gets_the_founders_secrets_only_after_a_command() {
        let mut record = Record::default();
        edit(&mut record, Author::Founder, keys::REPOSITORY, Some(text("/mnt")));
        for key in ["registries", keys::PASSPHRASE] {
            edit(&mut record, Author::Founder, key, Some(file("hunter2")));
        }
        assert_eq!(record.for_class(Class::Control).entries.len(), 3);
        assert!(record.for_class(Class::Node).entries.is_empty());
        edit(&mut record, Author::Command, keys::PASSPHRASE, Some(file("hunter2")));
        let part = record.for_class(Class::Node);
        assert!(part.entries.keys().eq([keys::PASSPHRASE, keys::REPOSITORY]));
    }

    #[test]
    fn node_gets_the_secrets_of_no_repository_but_its_own() {
        let mut record = Record {
            complete: true,
            ..Record::default()
        };
        for author in [Author::Founder, Author::Command] {
            edit(&mut record, author, keys::REPOSITORY, Some(text("s3://shared")));
            for key in [keys::PASSPHRASE, keys::S3_CREDENTIALS] {
                edit(&mut record, author, key, Some(file("hunter2")));
            }
            let part = record.for_class(Class::Node);
            assert!(part.entries.keys().eq([keys::REPOSITORY]));
            assert!(!part.is_needed(keys::PASSPHRASE, Class::Node) && record.secrets_blocking_repository().is_empty());
        }
        let mut part_with = |key: &str, value| {
            let exceptions = BTreeMap::from([(FOUNDER, Some(value))]);
            record.exceptions.insert(key.to_owned(), exceptions);
            record.for_member(FOUNDER, Class::Node)
        };
        assert_eq!(part_with(keys::PASSPHRASE, file("own")).value(keys::PASSPHRASE), None);
        let part = part_with(keys::REPOSITORY, text("s3://own"));
        assert_eq!(part.value(keys::PASSPHRASE), Some(&file("own")));
        assert_eq!(part.value(keys::S3_CREDENTIALS), None);
    }

    #[test]
    fn seeded_passphrase_blocks_a_repository_that_a_command_stored() {
        let mut record = Record::default();
        edit(&mut record, Author::Founder, keys::REPOSITORY, Some(text("/mnt")));
        edit(&mut record, Author::Founder, keys::PASSPHRASE, Some(file("hunter2")));
        assert!(record.secrets_blocking_repository().is_empty());
        edit(&mut record, Author::Command, keys::REPOSITORY, Some(text("/srv")));
        assert_eq!(record.secrets_blocking_repository(), [keys::PASSPHRASE]);
        edit(&mut record, Author::Command, keys::PASSPHRASE, Some(file("hunter2")));
        assert!(record.secrets_blocking_repository().is_empty());
    }

    #[test]
    fn fixture_of_level_6_is_read_and_written_in_its_format() {
        let fixture = include_str!("record-v1.json");
        let record: Record = serde_json::from_str(fixture).unwrap();
        assert_eq!(record.entries["registries"].seeded_by, Some(FOUNDER));
        let registries = record.value("registries").unwrap();
        registries.check(keys::find("registries").unwrap()).unwrap();
        // Only a warning of 0.4.0 depends on that field.
        let expected = fixture.replace("\"withdrawn\": true,", "");
        assert_eq!(
            serde_json::to_value(&record).unwrap(),
            serde_json::from_str::<serde_json::Value>(&expected).unwrap()
        );
    }
}
