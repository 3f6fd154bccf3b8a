//! The cluster's release keys: changes, and the status of the signatures that members have verified.

use std::collections::BTreeMap;

use anyhow::Result;
use engenho_admin::release::{ReleaseStatus, VerifiedBinary};
use engenho_member::api::member_name;
use engenho_member::settings::minor_version;
use foundation::failure::refused;
use revoada::Member;
use revoada_core::chain::{Event, UpgradeStep};
use revoada_core::release::{Approval, ReleaseHistory, ReleaseKey, ReleaseRecord};

pub(super) fn history(member: &Member) -> ReleaseHistory {
    ReleaseHistory::of(member.membership_view().state().blocks())
}

/// Appends a record to the chain, in the caller's name.
pub(super) async fn record(member: &Member, record: ReleaseRecord) -> Result<()> {
    let (caller, name) = (engenho_admin::caller(), member_name(member, &member.id()));
    let (reason, version) = (
        format!("asked for by {caller} at {name}"),
        minor_version(&member.membership_view()),
    );
    Ok(member.record_release(record, version, reason).await?)
}

pub(super) async fn add(member: &Member, pem: &str) -> Result<()> {
    let added = ReleaseKey::parse_all(pem.as_bytes());
    let added = added.map_err(|error| refused(format!("the key file is refused, because {error}")))?;
    let removed = Vec::new();
    record(member, ReleaseRecord::Keys { added, removed }).await
}

pub(super) async fn remove(member: &Member, fingerprint: &str) -> Result<()> {
    let (added, mut removed) = (Vec::new(), history(member).keys().to_vec());
    removed.retain(|key| key.to_string() == fingerprint);
    if removed.is_empty() {
        return Err(refused("there is no such release key: see `engenho upgrade keys list`"));
    }
    record(member, ReleaseRecord::Keys { added, removed }).await
}

/// Returns `None` if the cluster has no key, and has never had an upgrade under one.
pub(super) fn status(member: &Member) -> Option<ReleaseStatus> {
    let view = member.membership_view();
    let history = ReleaseHistory::of(view.state().blocks());
    if history.keys().is_empty() && history.upgrades().is_empty() {
        return None;
    }
    let mut latest = BTreeMap::new();
    for block in view.state().blocks() {
        if let Event::Upgrade {
            step: UpgradeStep::Done { member, hash },
        } = block.event
        {
            latest.insert(member, hash);
        }
    }
    let mut status = ReleaseStatus::default();
    for (id, hash) in latest {
        let mut upgrades = history.upgrades().iter();
        let upgrade = upgrades.rfind(|upgrade| upgrade.verified.contains(&(id, hash)));
        if let Some(signed) = upgrade.and_then(|upgrade| upgrade.approval.signed())
            && let Some(admitted) = view.chain().member(&id)
        {
            let (name, signer) = (admitted.name.clone(), signed.signer().to_string());
            status.verified.push(VerifiedBinary::new(name, hash, signer));
        }
    }
    let approval = view.state().rollout().and_then(|last| history.approval(last.block));
    status.keys = history.keys().iter().map(ToString::to_string).collect();
    status.signer = approval
        .and_then(Approval::signed)
        .map(|signed| signed.signer().to_string());
    status.rollback = approval == Some(&Approval::Rollback);
    Some(status)
}
