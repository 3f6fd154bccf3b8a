//! Handlers of `engenho keys` and `engenho rotate`.

use anyhow::{Context, Result};
use engenho_admin::access::AccessReply;
use engenho_admin::keys::{KeysRequest, KeysStatus, RotationStatus};
use engenho_member::api::member_name;
use engenho_member::rotation::{Behind, Rotator};
use revoada::{AdminError, Member};
use revoada_core::MemberId;
use revoada_core::chain::AccessChange;
use revoada_core::rotation::Step;

use super::access::reason;

/// Returns the state of the keys. Asks the other members if they have ever been rotated.
pub async fn status(member: &Member, rotator: &Rotator) -> Result<KeysStatus> {
    member.require_control()?;
    let (vault, rotations) = (rotator.vault(), member.known().state().rotations());
    let behind = match rotations.latest {
        Some(_) => rotator.behind(rotations.version).await,
        None => Behind::default(),
    };
    let info = vault.info().borrow().clone();
    let bundle = info.context("this member does not know the cluster's CA yet")?.bundle();
    let names = |ids: &[MemberId]| ids.iter().map(|id| member_name(member, id)).collect();
    Ok(KeysStatus {
        ca_expires_ms: bundle.not_after_ms().unwrap_or_default(),
        ca_can_cross_sign: bundle.can_cross_sign(),
        has_keys: vault.material().is_some(),
        provider: vault.provider().map(|provider| provider.to_string()),
        rotation: rotations.latest.map(|rotation| RotationStatus {
            keys: rotation.keys,
            phase: rotation.phase,
            since_ms: rotation.since_ms,
            grace_seconds: rotation.grace_s,
        }),
        waiting_for: names(&behind.replicas),
        behind: names(&behind.others),
    })
}

/// Records a request in the chain. The leader carries it out.
pub async fn change(member: &Member, request: KeysRequest) -> Result<AccessReply> {
    member.require_control()?;
    let under_way = || member.known().state().rotations().under_way();
    let step = match (request, under_way()) {
        (KeysRequest::Rotate { keys, grace_s }, None) => Step::Request { keys, grace_s },
        (KeysRequest::Rotate { .. }, Some(rotation)) => {
            let message = format!(
                "a rotation is under way ({}): wait for it, or run `engenho keys finish`",
                rotation.keys
            );
            return Err(AdminError::Refused(message).into());
        }
        (KeysRequest::Finish, Some(rotation)) if rotation.grace_s > 0 => Step::Finish,
        (KeysRequest::Finish, _) => return Ok(AccessReply::default()),
    };
    let raised_level = !member.records_access();
    match member
        .change_access(AccessChange::KeyRotation { step }, &reason())
        .await
    {
        Err(_) if step == Step::Finish && under_way().is_none() => {}
        recorded => recorded?,
    }
    Ok(AccessReply { raised_level })
}
