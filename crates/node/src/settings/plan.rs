//! Precedence between the cluster's settings and a member's own, and the changes that need a restart.

use std::collections::{BTreeMap, BTreeSet};

use engenho_host::failure::Failure;
use revoada_core::MemberId;

use super::keys;
use super::record::{Entry, Record, Value};

/// Values by key.
pub type Values = BTreeMap<String, Value>;

/// The storable settings that a member has itself, or the reason that one cannot be stored.
pub type OwnValues = BTreeMap<String, Result<Value, Failure>>;

/// Returns whether an entry wins on the member `me`. A value that follows the first member is only a default.
pub fn wins(entry: &Entry, me: MemberId, has_own: bool) -> bool {
    entry.value.is_some() && entry.follows.is_none_or(|founder| founder != me && !has_own)
}

/// Returns the cluster's values that win on a member.
pub fn supplied(record: &Record, me: MemberId, own: &OwnValues) -> Values {
    let winning = record
        .entries
        .iter()
        .filter(|(key, entry)| keys::find(key).is_some() && wins(entry, me, own.contains_key(*key)));
    winning
        .filter_map(|(key, entry)| Some((key.clone(), entry.value.clone()?)))
        .collect()
}

/// Returns the value in effect with `supplied`, or `None` for the default.
fn effective<'a>(key: &str, own: &'a OwnValues, supplied: &'a Values) -> Option<&'a Value> {
    let value = supplied.get(key).or_else(|| own.get(key)?.as_ref().ok())?;
    let is_default = value.file.is_none() && keys::find(key).is_some_and(|key| key.default == value.values);
    (!is_default).then_some(value)
}

/// Returns the keys whose effective values differ between the start and now.
pub fn differing(own: &OwnValues, started: &Values, wanted: &Values) -> BTreeSet<String> {
    let differs = |key: &&String| {
        // Passphrases and S3 credentials are read at each use, so an equal file of the member's may not stay equal.
        let is_read_later = keys::is_secret(key) && keys::find(key).is_some_and(|key| !key.is_live());
        let is_unknown = own.get(*key).is_some_and(Result::is_err);
        match is_read_later || is_unknown {
            true => started.get(*key) != wanted.get(*key),
            false => effective(key, own, started) != effective(key, own, wanted),
        }
    };
    started.keys().chain(wanted.keys()).filter(differs).cloned().collect()
}

/// Returns whether a running member cannot apply the change of a [`differing`] key.
pub fn needs_restart(key: &str, own: &OwnValues, started: &Values, wanted: &Values) -> bool {
    let is_set = |supplied: &Values| supplied.contains_key(key) || own.contains_key(key);
    match key {
        // A reload can neither remove an authorizer, nor notice another kubeconfig under the same text.
        "authorization-config" => true,
        "audit-policy" => is_set(started) != is_set(wanted),
        _ => keys::find(key).is_none_or(|key| !key.is_live()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::record::Author;
    use super::super::record::tests::{FOUNDER, edit, file, text};
    use super::*;

    const OTHER: MemberId = MemberId([2; 32]);

    fn values(key: &str, value: Value) -> Values {
        Values::from([(key.to_owned(), value)])
    }

    #[test]
    fn command_wins_over_own_value_which_wins_over_the_founders() {
        let own = OwnValues::from([("profile".to_owned(), Ok(text("default")))]);
        let none = OwnValues::new();
        let mut record = Record::default();
        edit(&mut record, Author::Founder, "profile", Some(text("hardened")));
        assert_eq!(supplied(&record, OTHER, &none), values("profile", text("hardened")));
        assert!(supplied(&record, OTHER, &own).is_empty());
        assert!(supplied(&record, FOUNDER, &none).is_empty());
        edit(&mut record, Author::Command, "profile", Some(text("hardened")));
        for member in [FOUNDER, OTHER] {
            assert_eq!(supplied(&record, member, &own).len(), 1);
        }
    }

    #[test]
    fn value_equal_to_the_own_or_the_default_changes_nothing() {
        let own = OwnValues::from([("store-quota".to_owned(), Ok(text("1Gi")))]);
        let count = |key, value| differing(&own, &Values::new(), &values(key, text(value))).len();
        assert_eq!((count("store-quota", "1Gi"), count("store-quota", "2Gi")), (0, 1));
        assert_eq!((count("profile", "default"), count("profile", "hardened")), (0, 1));
    }

    #[test]
    fn audit_needs_a_restart_only_to_switch() {
        let own = OwnValues::new();
        let off = Values::new();
        let [one, other] = ["a", "b"].map(|text| values("audit-policy", file(text)));
        assert!(needs_restart("audit-policy", &own, &off, &one));
        assert!(needs_restart("audit-policy", &own, &one, &off));
        assert!(!needs_restart("audit-policy", &own, &one, &other));
        assert!(!needs_restart("token-auth-file", &own, &off, &off));
    }
}
