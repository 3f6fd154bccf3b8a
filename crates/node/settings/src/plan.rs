//! The values that a member uses, the changes that need a restart, and the flags that differ from the store.

use std::collections::{BTreeMap, BTreeSet};

use foundation::failure::Failure;
use revoada_core::MemberId;

use super::document::Document;
use super::keys;
use super::record::{Record, Value};

/// Values by key.
pub(crate) type Values = BTreeMap<String, Value>;

/// A member's flags for the cluster's settings, or the reason that one cannot be stored.
pub(crate) type OwnValues = BTreeMap<String, Result<Value, Failure>>;

/// The values that a member uses. All other keys have their defaults.
#[derive(Debug, Clone, Default)]
pub(crate) struct InUse {
    /// See [`Record::complete`].
    pub is_complete: bool,
    pub stored: Values,
    /// Empty if the record is complete.
    pub own: OwnValues,
}

impl InUse {
    /// Until the record is complete, a flag counts unless a command has stored its key, as it does in engenho 0.4.0.
    pub(crate) fn of(record: &Record, flags: &OwnValues) -> Self {
        let mut own = flags.clone();
        // Recovery points need the format level of a complete record.
        own.retain(|key, _| !record.decides(key) && key != keys::BACKUP);
        let mut stored = record.values();
        stored.retain(|key, _| !own.contains_key(key));
        Self {
            is_complete: record.complete,
            stored,
            own,
        }
    }

    /// Returns the value of a key, or `None` for the default.
    fn get(&self, key: &str) -> Result<Option<&Value>, ()> {
        let own = self.own.get(key).map(Result::as_ref).transpose().map_err(drop)?;
        Ok(own.or(self.stored.get(key)).filter(|value| !is_default(key, value)))
    }

    fn has(&self, key: &str) -> bool {
        self.stored.contains_key(key) || self.own.contains_key(key)
    }
}

fn is_default(key: &str, value: &Value) -> bool {
    value.file.is_none() && keys::find(key).is_some_and(|key| key.default == value.values)
}

/// Returns whether two values have the same effect. `None` is the default.
pub(crate) fn is_same(key: &str, one: Option<&Value>, other: Option<&Value>) -> bool {
    match [one, other].map(|value| value.filter(|value| !is_default(key, value))) {
        [Some(one), Some(other)] => match (&one.file, &other.file) {
            (Some(one), Some(other)) => is_same_file(one, other),
            _ => one.values == other.values,
        },
        [one, other] => one.is_none() && other.is_none(),
    }
}

/// Copies of a file may differ in their line ends.
fn is_same_file(one: &Document, other: &Document) -> bool {
    let [text, other_text] = [one, other].map(|file| file.text.trim_end_matches(['\r', '\n']).lines());
    let mut includes = one.includes.iter().zip(&other.includes);
    text.eq(other_text)
        && one.includes.len() == other.includes.len()
        && includes.all(|(one, other)| is_same_file(one, other))
}

/// Returns the keys whose values differ between the start and now. A member reads some of its own files at each use,
/// and `may_have_changed` says whether it must give one up although it was equal at the start.
pub(crate) fn differing(started: &InUse, wanted: &InUse, may_have_changed: impl Fn(&str) -> bool) -> BTreeSet<String> {
    let differs = |key: &&String| {
        let loses_own = started.own.contains_key(*key) && !wanted.own.contains_key(*key);
        let is_equal = match (started.get(key), wanted.get(key)) {
            (Ok(started), Ok(wanted)) => is_same(key, started, wanted),
            (started, wanted) => started.is_err() && wanted.is_err(),
        };
        !is_equal || loses_own && keys::is_read_at_each_use(key) && may_have_changed(key)
    };
    let all = [started, wanted].into_iter();
    let all = all.flat_map(|values| values.stored.keys().chain(values.own.keys()));
    all.filter(differs).cloned().collect()
}

/// Returns whether a running member cannot apply the change of a [`differing`] key.
pub(crate) fn needs_restart(key: &str, started: &InUse, wanted: &InUse) -> bool {
    match key {
        // A reload can neither remove an authorizer, nor notice another kubeconfig under the same text.
        "authorization-config" => true,
        "audit-policy" => started.has(key) != wanted.has(key),
        _ => keys::find(key).is_none_or(|key| !key.is_live()),
    }
}

/// Returns the flags that differ from a member's part of the record, or whose files cannot be read.
pub(crate) fn conflicts<'a>(part: &Record, flags: &'a OwnValues) -> Vec<&'a str> {
    let conflicts = flags.iter().filter(|(key, own)| {
        let stored = part.value(key);
        let is_decided = part.complete && part.is_needed(key, part.class.unwrap_or_default());
        // The flag has no default, because that depends on the format level.
        let is_implied = |own: &Value| *key == keys::POD_ENCRYPTION && stored.is_none() && own.values == ["on"];
        let agrees = |own: &Value| is_implied(own) || is_same(key, Some(own), stored);
        (stored.is_some() || is_decided) && !own.as_ref().is_ok_and(agrees)
    });
    conflicts.map(|(key, _)| key.as_str()).collect()
}

/// Returns the sources of credentials that came from a flag of `me`, which no longer has it. Whoever removed the flag may
/// take them for revoked.
pub(crate) fn dropped<'a>(part: &'a Record, me: MemberId, flags: &OwnValues) -> Vec<&'a str> {
    let seeded = part.entries.iter();
    let seeded = seeded.filter(|(_, entry)| entry.seeded_by == Some(me) && entry.value.is_some());
    let dropped = seeded.filter(|(key, _)| keys::grants_access(key) && !flags.contains_key(*key));
    dropped.map(|(key, _)| key.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use revoada_core::Class;

    use super::super::failed;
    use super::super::record::Author;
    use super::super::record::tests::{FOUNDER, edit, file, text};
    use super::*;

    const TOKENS: &str = "token-auth-file";

    fn flags(key: &str, value: Value) -> OwnValues {
        OwnValues::from([(key.to_owned(), Ok(value))])
    }

    fn complete(key: &str, value: Value) -> Record {
        let mut record = Record {
            complete: true,
            ..Record::default()
        };
        edit(&mut record, Author::Founder, key, Some(value));
        record.for_class(Class::Control)
    }

    #[test]
    fn flags_have_no_effect_on_a_complete_record() {
        let record = complete("profile", text("hardened"));
        for own in [
            OwnValues::new(),
            flags("profile", text("default")),
            flags(TOKENS, file("a")),
        ] {
            let in_use = InUse::of(&record, &own);
            assert!(in_use.own.is_empty());
            assert_eq!(in_use.stored, record.values());
        }
    }

    #[test]
    fn flag_counts_until_the_record_is_complete_unless_a_command_stored_its_key() {
        let own = flags("profile", text("default"));
        let mut record = Record::default();
        edit(&mut record, Author::Founder, "profile", Some(text("hardened")));
        assert_eq!(InUse::of(&record, &own).get("profile"), Ok(None));
        assert_eq!(InUse::of(&record, &OwnValues::new()).stored, record.values());
        edit(&mut record, Author::Command, "profile", Some(text("hardened")));
        assert_eq!(InUse::of(&record, &own).get("profile"), Ok(Some(&text("hardened"))));
    }

    #[test]
    fn only_another_effect_is_a_change() {
        let count = |key, own, stored, may_have_changed| {
            let own = flags(key, own);
            let started = InUse::of(&Record::default(), &own);
            differing(&started, &InUse::of(&stored, &own), |_| may_have_changed).len()
        };
        let quota = |size| complete("store-quota", text(size));
        assert_eq!(count("store-quota", text("1Gi"), quota("1Gi"), true), 0);
        assert_eq!(count("store-quota", text("1Gi"), quota("2Gi"), false), 1);
        let empty = || complete("profile", text("default"));
        assert_eq!(count("profile", text("default"), empty(), false), 0);
        assert_eq!(count(TOKENS, file("a"), empty(), false), 1);
        for may_have_changed in [false, true] {
            let stored = complete(keys::PASSPHRASE, file("a"));
            let count = count(keys::PASSPHRASE, file("a"), stored, may_have_changed);
            assert_eq!(count, usize::from(may_have_changed));
        }
    }

    #[test]
    fn audit_needs_a_restart_only_to_switch() {
        let off = InUse::default();
        let [one, other] = ["a", "b"].map(|text| InUse::of(&complete("audit-policy", file(text)), &OwnValues::new()));
        assert!(needs_restart("audit-policy", &off, &one));
        assert!(needs_restart("audit-policy", &one, &off));
        assert!(!needs_restart("audit-policy", &one, &other));
        assert!(!needs_restart(TOKENS, &off, &off));
    }

    #[test]
    fn edited_missing_and_added_flags_conflict() {
        let record = complete(TOKENS, file("a\nb\n"));
        for (own, is_conflict) in [
            (flags(TOKENS, file("a\r\nb")), false),
            (flags(TOKENS, file("a\n")), true),
            (flags(TOKENS, file("")), true),
            (OwnValues::from([(TOKENS.to_owned(), Err(failed("missing")))]), true),
            (flags("profile", text("default")), false),
            (flags("profile", text("hardened")), true),
            (flags(keys::POD_ENCRYPTION, text("on")), false),
        ] {
            assert_eq!(!conflicts(&record, &own).is_empty(), is_conflict, "{own:?}");
        }
        let unused = flags(TOKENS, file("c"));
        assert!(conflicts(&record.for_class(Class::Node), &unused).is_empty());
        assert!(conflicts(&Record::default(), &unused).is_empty());
    }

    #[test]
    fn node_may_have_the_founders_backup_flags() {
        let mut own = flags(keys::REPOSITORY, text("s3://shared"));
        own.extend([keys::PASSPHRASE, keys::S3_CREDENTIALS].map(|key| (key.to_owned(), Ok(file("secret")))));
        let values = Values::from_iter(own.clone().into_iter().map(|(key, value)| (key, value.unwrap())));
        let part = Record::seed(&values, FOUNDER).for_class(Class::Node);
        assert!(conflicts(&part, &own).is_empty());
        assert!(InUse::of(&part, &own).stored.keys().eq([keys::REPOSITORY]));
    }

    #[test]
    fn removed_flag_of_credentials_is_reported_until_a_command_confirms_them() {
        let none = OwnValues::new();
        let mut record = complete(TOKENS, file("a"));
        edit(&mut record, Author::Founder, "audit-policy", Some(file("a")));
        assert_eq!(dropped(&record, FOUNDER, &none), [TOKENS]);
        assert!(dropped(&record, FOUNDER, &flags(TOKENS, file("a"))).is_empty());
        assert!(dropped(&record, MemberId([2; 32]), &none).is_empty());
        edit(&mut record, Author::Command, TOKENS, Some(file("a")));
        assert!(dropped(&record, FOUNDER, &none).is_empty());
    }
}
