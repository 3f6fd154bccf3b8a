//! Handlers of `engenho keys` and `engenho rotate`.

use anyhow::{Context, Result};
use engenho_admin::access::AccessReply;
use engenho_admin::keys::{KeysRequest, KeysStatus, RotationStatus};
use engenho_member::api::member_name;
use engenho_member::rotation::{LaggingMembers, Rotator};
use revoada::{AdminError, Member};
use revoada_core::MemberId;
use revoada_core::chain::AccessChange;
use revoada_core::rotation::Step;

use super::access::reason;

/// Returns the status of the keys. If they have ever been rotated, this queries the other members.
pub(crate) async fn status(member: &Member, rotator: &Rotator) -> Result<KeysStatus> {
    member.require_control()?;
    let (key_store, rotations) = (rotator.key_store(), member.membership_view().state().rotations());
    let mut behind = match rotations.latest {
        Some(_) => rotator.behind(rotations.version).await,
        None => LaggingMembers::default(),
    };
    // A command that waits for the rotation leaves its user with a kubeconfig that works.
    let me = member.id();
    if behind.others.contains(&me) && !behind.replicas.contains(&me) {
        behind.others.retain(|id| *id != me);
        behind.replicas.push(me);
    }
    let info = key_store.info().borrow().clone();
    let bundle = info
        .context("this member has not received the cluster's CA yet: try again when a replica is reachable")?
        .bundle();
    let names = |ids: &[MemberId]| ids.iter().map(|id| member_name(member, id)).collect();
    Ok(KeysStatus {
        ca_expires_ms: bundle.not_after_ms().unwrap_or_default(),
        ca_can_cross_sign: bundle.can_cross_sign(),
        has_keys: key_store.keys().is_some(),
        provider: key_store.provider().map(|provider| provider.to_string()),
        rotation: rotations.latest.map(|rotation| RotationStatus {
            keys: rotation.keys,
            phase: rotation.phase,
            since_ms: rotation.since_ms,
            grace_seconds: rotation.grace_s,
        }),
        exposed: member.exposure().has_keys(),
        waiting_for: names(&behind.replicas),
        behind: names(&behind.others),
    })
}

/// Records a rotation request in the chain. The leader performs the rotation.
pub(crate) async fn change(member: &Member, request: KeysRequest) -> Result<AccessReply> {
    member.require_control()?;
    let under_way = || member.membership_view().state().rotations().under_way();
    let step = match (request, under_way()) {
        (KeysRequest::Rotate { keys, grace_s }, None) => Step::Request { keys, grace_s },
        (KeysRequest::Rotate { .. }, Some(rotation)) => {
            let message = format!(
                "a key rotation is already in progress ({}): run `engenho keys finish`, or wait for it to complete",
                rotation.keys
            );
            return Err(AdminError::Refused(message).into());
        }
        (KeysRequest::Finish, Some(rotation)) if rotation.grace_s > 0 => Step::Finish,
        (KeysRequest::Finish, _) => return Ok(AccessReply::default()),
    };
    match member
        .change_access(AccessChange::KeyRotation { step }, &reason())
        .await
    {
        Err(_) if step == Step::Finish && under_way().is_none() => {}
        recorded => recorded?,
    }
    Ok(AccessReply::default())
}
