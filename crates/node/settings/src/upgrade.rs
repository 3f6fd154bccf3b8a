//! Completion of an upgraded cluster's record: the leader stores the values that the members use.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_member::api::member_name;
use foundation::failure::Failure;
use foundation::finding::Finding;
use futures_util::future::try_join_all;
use revoada::calls::{CallError, Callers, Empty, Json};
use revoada::mesh_call;
use revoada_core::{Class, MemberId};
use serde::{Deserialize, Serialize};

use super::follower::Settings;
use super::keys::POD_ENCRYPTION;
use super::plan::{InUse, Values, is_same};
use super::record::{Author, Edits, Record, Stamp, Value};
use super::{failed, keys};

/// Returns the values that a member uses.
#[derive(Default)]
pub(super) struct GetUsage;

mesh_call!(GetUsage as Empty => Result<Usage, Failure> as Json, "settings-in-use", Callers::Control);

const CALL_DEADLINE: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(1);
const SOURCE: &str = "settings upgrade";

/// The values that a member uses.
#[derive(Serialize, Deserialize)]
pub(super) struct Usage {
    /// The revision of the record that the member has.
    revision: u64,
    values: Values,
}

/// A member, with the values that it uses.
struct Source {
    id: MemberId,
    class: Class,
    values: Values,
}

/// Returns the control member whose values become the cluster's. They are taken from one member, because they depend on
/// each other, and from the one that sets most, so that a new member lacks no protection and no backup.
fn reference(members: &[Source]) -> Option<&Source> {
    let controls = || members.iter().filter(|member| member.class == Class::Control);
    controls().max_by_key(|member| {
        let set = member.values.iter();
        let set = Vec::from_iter(set.filter(|(key, value)| !is_same(key, Some(value), None)));
        let protections = set
            .iter()
            .filter(|(key, _)| keys::guards_access(key) && !keys::grants_access(key));
        let equals = controls().filter(|other| other.values == member.values);
        (protections.count(), set.len(), equals.count())
    })
}

/// Returns the value that encrypts if a control member does. Members that differ cannot reach each other's pods.
fn pod_encryption(members: &[Source]) -> Option<&Value> {
    let controls = members.iter().filter(|member| member.class == Class::Control);
    let values = controls.filter_map(|member| member.values.get(POD_ENCRYPTION));
    values.max_by_key(|value| value.values == ["on"])
}

/// Returns whether a node gives up its value of a key, because a control member reaches the repository for it. It keeps
/// only its own flags for a repository of its own.
fn is_relayed(record: &Record, members: &[Source], node: &Source, key: &str) -> bool {
    if node.class != Class::Node {
        return false;
    }
    let location = node.values.get(keys::REPOSITORY);
    let is_from_command = |key: &str| {
        let entry = record.entries.get(key).filter(|entry| entry.seeded_by.is_none());
        entry.is_some_and(|entry| entry.value.is_some() && entry.value.as_ref() == node.values.get(key))
    };
    let uses_cluster_secret = is_from_command(keys::PASSPHRASE) || is_from_command(keys::S3_CREDENTIALS);
    if location.is_none() || location == record.value(keys::REPOSITORY) || uses_cluster_secret {
        return key == keys::REPOSITORY || key == keys::PASSPHRASE || key.starts_with("s3-");
    }
    let mut controls = members.iter().filter(|member| member.class == Class::Control);
    keys::opens_backups(key) && controls.any(|it| it.values.get(keys::REPOSITORY) == location)
}

/// Completes the record so that each member keeps its values. One that differs from the reference gets an exception, so
/// a node's value never reaches another member.
fn complete(record: &mut Record, members: &[Source], stamp: Stamp) {
    let Some(reference) = reference(members) else { return };
    let mut edits = Edits::new();
    for key in keys::storable().map(|key| &key.name) {
        let value = match key.as_str() {
            POD_ENCRYPTION => pod_encryption(members),
            _ => reference.values.get(key),
        };
        if value != record.value(key) {
            edits.insert(key.clone(), value.cloned());
        }
    }
    record.entries.retain(|_, entry| entry.value.is_some());
    record.edit(&edits, Author::Founder, reference.id, stamp);
    record.complete = true;
    for member in members {
        let part = record.for_class(member.class);
        for key in keys::storable().map(|key| &key.name) {
            let value = member.values.get(key);
            let follows_cluster = key == POD_ENCRYPTION
                || !keys::may_be_needed(key, member.class)
                || is_relayed(record, members, member, key);
            if !follows_cluster && !is_same(key, value, part.value(key)) {
                let exceptions = record.exceptions.entry(key.clone()).or_default();
                exceptions.insert(member.id, value.cloned());
            }
        }
    }
    record.revision += 1;
}

impl Settings {
    /// Returns the values that this member uses, if it could start with them in the store.
    pub(super) async fn usage(&self) -> Result<Usage, Failure> {
        let received = self.received.borrow().clone();
        let part = received.record.filter(|_| received.is_fresh);
        let part = part.ok_or_else(|| failed("it has not received the settings yet"))?;
        let own = self.own_now().await?;
        let InUse { mut stored, own, .. } = InUse::of(&part, &own);
        for (key, value) in own {
            let value = value.map_err(|error| failed(format!("failed to read its {key}: {}", error.message)))?;
            stored.insert(key, value);
        }
        let failing = self
            .check_restart(&Arc::new(Record::seed(&stored, self.member.id())))
            .await?;
        // It runs without those that failed at its start, and would do so again.
        if let Some((key, error)) = failing.iter().find(|(key, _)| !self.started.failed.contains_key(*key)) {
            return Err(failed(format!("its {key} is invalid: {error}")));
        }
        Ok(Usage {
            revision: part.revision,
            values: stored,
        })
    }

    /// Completes the record once the format level allows it and this member leads. Never returns.
    pub(super) async fn complete_record(&self) {
        let mut received = self.received.subscribe();
        let mut views = self.member.watch_membership_view();
        let mut leadership = self.member.watch_leadership();
        loop {
            let now = received.borrow_and_update().clone();
            let is_due = leadership.borrow_and_update().is_some()
                && revoada_core::format::has_custody(self.member.level())
                && now.is_fresh;
            let mut warning = None;
            if let Some(part) = now.record.filter(|part| is_due && !part.complete) {
                warning = self.store_in_use(part.revision).await.err().map(|error| {
                    let message = format!(
                        "the members' flags still apply, because the cluster has not stored their values: {}",
                        error.message
                    );
                    let remedy = "fix that cause; the leader tries again by itself";
                    Finding::warning("SettingsNotStored", message, remedy).about_cluster()
                });
            }
            let must_retry = warning.is_some();
            self.findings.set(SOURCE, warning);
            tokio::select! {
                _ = received.changed() => {}
                Ok(()) = views.changed() => {}
                Ok(()) = leadership.changed() => {}
                () = tokio::time::sleep(RETRY), if must_retry => {}
            }
        }
    }

    async fn store_in_use(&self, revision: u64) -> Result<(), Failure> {
        let ids = self.member.membership_view().members();
        let members = try_join_all(ids.iter().map(|id| self.ask(*id, revision))).await?;
        let change = |record: &mut Record, stamp| {
            if record.revision != revision || self.member.membership_view().members() != ids {
                return Err(failed("the settings or the members have changed meanwhile"));
            }
            complete(record, &members, stamp);
            Ok(())
        };
        self.replicas.complete("the upgrade", change).await
    }

    async fn ask(&self, id: MemberId, revision: u64) -> Result<Source, Failure> {
        let name = member_name(&self.member, &id);
        let usage = if id == self.member.id() {
            self.usage().await
        } else {
            match self.member.request(id, &GetUsage, CALL_DEADLINE).await {
                Ok(usage) => usage,
                Err(CallError::MalformedReply(_)) => Err(failed("its answer is malformed")),
                Err(_) => return Err(failed(format!("{name} does not answer: start it, or expel it"))),
            }
        };
        let refuse = |reason: String| failed(format!("{name}: {reason}; correct that, or use `engenho config set`"));
        let Usage {
            revision: known,
            values,
        } = usage.map_err(|error| refuse(error.message))?;
        if known != revision {
            return Err(failed(format!("{name} has not received the latest settings")));
        }
        let mut checked = BTreeMap::new();
        for (name, value) in values {
            let result = value.check(keys::require(&name)?);
            result.map_err(|error| refuse(format!("invalid {name}: {error:#}")))?;
            checked.insert(name, value);
        }
        let class = self.member.membership_view().chain().class(&id);
        Ok(Source {
            id,
            class: class.ok_or_else(|| failed(format!("{name} is no longer a member")))?,
            values: checked,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::plan::OwnValues;
    use super::super::record::tests::{edit, file, text};
    use super::*;

    const ADMISSION: &str = "admission-control-config-file";
    const NEW: MemberId = MemberId([9; 32]);

    fn source(number: u8, class: Class, values: &[(&str, Value)]) -> Source {
        Source {
            id: MemberId([number; 32]),
            class,
            values: values
                .iter()
                .map(|(key, value)| ((*key).to_owned(), value.clone()))
                .collect(),
        }
    }

    fn completed(mut record: Record, members: &[Source]) -> Record {
        complete(&mut record, members, Stamp::default());
        assert!(record.complete);
        serde_json::from_value(serde_json::json!(record)).unwrap()
    }

    #[test]
    fn members_that_disagree_keep_their_values_and_a_new_one_gets_the_protection() {
        let members = [
            source(1, Class::Control, &[(ADMISSION, file("baseline"))]),
            source(2, Class::Control, &[("token-auth-file", file("a"))]),
            source(3, Class::Control, &[("token-auth-file", file("a"))]),
        ];
        let mut record = completed(Record::default(), &members);
        for member in &members {
            let part = record.for_member(member.id, member.class);
            assert_eq!(part.values(), member.values);
            assert_eq!(part.disputed, [ADMISSION, "token-auth-file"]);
        }
        assert_eq!(record.for_member(NEW, Class::Control).values(), members[0].values);

        assert!(edit(&mut record, Author::Command, ADMISSION, Some(file("baseline"))));
        assert!(edit(&mut record, Author::Command, "token-auth-file", None));
        let part = record.for_member(members[1].id, Class::Control);
        assert_eq!(part.values(), members[0].values);
        assert!(part.disputed.is_empty());
    }

    #[test]
    fn secrets_neither_reach_a_node_nor_come_from_one() {
        let members = [
            source(1, Class::Control, &[("registries", file("secret"))]),
            source(2, Class::Node, &[]),
            source(
                3,
                Class::Node,
                &[("registries", file("own")), ("profile", text("hardened"))],
            ),
        ];
        let record = completed(Record::default(), &members);
        assert_eq!(record.values(), members[0].values);
        for member in &members {
            assert_eq!(record.for_member(member.id, member.class).values(), member.values);
        }
        assert!(record.for_member(NEW, Class::Node).entries.is_empty());
    }

    #[test]
    fn node_keeps_a_passphrase_only_for_a_repository_of_its_own() {
        let flags = |location| [(keys::REPOSITORY, text(location)), (keys::PASSPHRASE, file("secret"))];
        let members = [
            source(1, Class::Control, &flags("/shared")),
            source(2, Class::Node, &flags("/shared")),
            source(3, Class::Node, &[]),
            source(4, Class::Node, &flags("/own")),
        ];
        let record = completed(Record::default(), &members);
        let values = |index: usize| record.for_member(members[index].id, Class::Node).values();
        let relayed = Values::from([(keys::REPOSITORY.to_owned(), text("/shared"))]);
        assert_eq!(
            [1, 2, 3].map(values),
            [relayed.clone(), relayed, members[3].values.clone()]
        );
    }

    #[test]
    fn all_members_encrypt_pod_traffic_if_one_did() {
        let members = [
            source(1, Class::Control, &[(POD_ENCRYPTION, text("on"))]),
            source(
                2,
                Class::Control,
                &[(POD_ENCRYPTION, text("off")), (ADMISSION, file("a"))],
            ),
        ];
        let record = completed(Record::default(), &members);
        let part = record.for_member(members[1].id, Class::Control);
        assert_eq!(part.value(POD_ENCRYPTION), Some(&text("on")));
    }

    proptest! {
        #[test]
        fn no_member_changes_its_values(
            stored in prop::collection::vec((0..3_usize, "[ab]", any::<bool>()), 0..4),
            flags in prop::collection::vec(prop::collection::vec((0..3_usize, "[abc]"), 0..3), 1..5),
        ) {
            let names = [ADMISSION, "registries", "token-auth-file"];
            let mut record = Record::default();
            for (key, content, is_set) in stored {
                let author = if is_set { Author::Command } else { Author::Founder };
                edit(&mut record, author, names[key], Some(file(&content)));
            }
            let members = Vec::from_iter((1..).zip(flags).map(|(number, flags)| {
                let class = if number == 3 { Class::Node } else { Class::Control };
                let flags = flags.into_iter().filter(|(key, _)| keys::may_be_needed(names[*key], class));
                let flags = OwnValues::from_iter(flags.map(|(key, text)| (names[key].to_owned(), Ok(file(&text)))));
                let InUse { mut stored, own, .. } = InUse::of(&record.for_class(class), &flags);
                stored.extend(own.into_iter().map(|(key, value)| (key, value.unwrap())));
                Source { id: MemberId([number; 32]), class, values: stored }
            }));
            let record = completed(record, &members);
            for member in &members {
                prop_assert_eq!(&record.for_member(member.id, member.class).values(), &member.values);
            }
        }
    }
}
