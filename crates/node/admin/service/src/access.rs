//! Admin API handlers that list and revoke tickets and kubeconfigs, and change member classes.

use engenho_admin::access::{
    AccessLists, AccessReply, AccessRequest, ExpelReply, ExpelRequest, KubeconfigRow, TicketRow,
};
use engenho_admin::api::{Failure, FailureKind};
use engenho_apiserver::is_restricted_node_label;
use engenho_member::api::member_name;
use engenho_member::revocation::is_revoked;
use engenho_pki::{ClientSubject, IssuedCertificate, Serial};
use foundation::finding::Finding;
use revoada::{AdminError, Member};
use revoada_core::chain::{AccessChange, Event, is_serial};
use revoada_core::rotation::KeyKinds;
use revoada_core::{Class, MemberId};

/// Minimum length of an ID prefix that selects a ticket or a kubeconfig.
const ID_DIGITS_MIN: usize = 6;

/// Returns the reason to record in a block for the current admin request. It names the calling user.
pub(crate) fn reason() -> String {
    format!("asked for by {}", engenho_admin::caller())
}

/// Like [`reason`], but also names this member, for blocks whose event does not.
pub(crate) fn reason_at(member: &Member) -> String {
    format!("{} at {}", reason(), member_name(member, &member.id()))
}

/// Returns the valid tickets, and the recorded kubeconfigs that have neither expired nor lost their CA.
pub(crate) fn lists(member: &Member) -> AccessLists {
    let (view, now_ms) = (member.membership_view(), member.clock().unix_ms());
    let tickets = view.state().tickets(now_ms).into_iter().map(|ticket| TicketRow {
        id: ticket.id.to_string(),
        class: ticket.class,
        expires_ms: ticket.expires_ms,
        uses_left: ticket.uses_left,
        issuer: ticket.issuer.map(|id| member_name(member, &id)),
    });
    let ca_since = view.state().rotations().ca_since;
    let changes = view.state().blocks().iter().filter_map(|block| match &block.event {
        Event::Access { change, by } if block.index > ca_since => Some((change, *by)),
        _ => None,
    });
    let kubeconfigs = changes.filter_map(|(change, by)| match change {
        AccessChange::CertificateIssued {
            serial,
            user,
            groups,
            expires_ms,
        } if *expires_ms > now_ms => Some(KubeconfigRow {
            id: serial.clone(),
            user: user.clone(),
            groups: groups.clone(),
            expires_ms: *expires_ms,
            issuer: member_name(member, &by),
            revoked: Serial::from_hex(serial).is_some_and(|serial| is_revoked(&view, &serial)),
        }),
        _ => None,
    });
    AccessLists {
        tickets: tickets.collect(),
        kubeconfigs: kubeconfigs.collect(),
        recorded: member.records_access(),
    }
}

/// Applies an access change.
pub(crate) async fn change(member: &Member, request: AccessRequest) -> anyhow::Result<AccessReply> {
    member.require_control()?;
    let lists = lists(member);
    let change = match request {
        AccessRequest::Class { member: name, class } => {
            let id = member.find(&name)?;
            let view = member.membership_view();
            if view.chain().class(&id) == Some(class) {
                return Ok(AccessReply::default());
            }
            if class == Class::Node
                && view.chain().class(&id) == Some(Class::Control)
                && view.role(&id).is_some_and(|role| role.is_replica())
            {
                let message = format!("{name} holds a replica: run `engenho demote {name} --worker` first");
                return Err(AdminError::Refused(message).into());
            }
            AccessChange::Class { member: id, class }
        }
        AccessRequest::RevokeTicket(id) => {
            let ticket = find("ticket", &id, lists.tickets.iter().map(|row| &row.id))?.parse()?;
            AccessChange::TicketRevoked { ticket }
        }
        AccessRequest::RevokeKubeconfig(id) => {
            // Any certificate can be revoked by its full serial number, also in openssl's colon-separated form.
            let serial = Some(id.to_lowercase().replace(':', "")).filter(|serial| is_serial(serial));
            let recorded = || find("kubeconfig", &id, lists.kubeconfigs.iter().map(|row| &row.id));
            let is_prefix = |serial: &String| lists.kubeconfigs.iter().any(|row| row.id.starts_with(serial.as_str()));
            let serial = serial.filter(|serial| !is_prefix(serial)).map_or_else(recorded, Ok)?;
            AccessChange::CertificateRevoked { serial }
        }
    };
    member.change_access(change, &reason()).await?;
    Ok(AccessReply::default())
}

/// Expels a member, and reports the credentials that end with it.
pub(crate) async fn expel(member: &Member, id: MemberId, request: &ExpelRequest) -> Result<ExpelReply, AdminError> {
    // The operator's text goes last, because a long reason is truncated.
    let reason = match member.records_access() {
        true => format!("{}: {}", reason_at(member), request.reason),
        false => request.reason.clone(),
    };
    let mut revoked = lists(member).tickets;
    let votes = |member: &Member| member.status().members.iter().filter(|it| it.role.votes()).count();
    let votes_before = votes(member);
    let rotated = match request.disk_is_safe {
        true => member.expel(id, &reason).await.map(|()| KeyKinds::default())?,
        false => member.expel_and_revoke(id, &reason).await?,
    };
    let kept = lists(member).tickets;
    revoked.retain(|row| kept.iter().all(|other| other.id != row.id));
    Ok(ExpelReply {
        images_unchecked: false,
        revoked,
        kept,
        rotated,
        // The roles follow the formation in the next seconds.
        lost_failover: engenho_survival::guard::lost_failover(votes_before, member.status().formation.voters),
    })
}

/// Fails if `wanted` names no member, but one that was expelled. This is no success, because nothing is revoked.
pub(crate) fn check_not_expelled(member: &Member, wanted: &str) -> Result<(), Failure> {
    if !matches!(member.find(wanted), Err(AdminError::NoSuchMember { .. })) {
        return Ok(());
    }
    let view = member.membership_view();
    let has_id = |id: &MemberId| wanted.len() >= 4 && id.to_string().starts_with(&wanted.to_lowercase());
    let expelled = view.chain().expelled().iter();
    let named = expelled.filter(|(id, departure)| departure.name == wanted || has_id(id));
    match named.map(|(_, departure)| departure).max_by_key(|it| it.block) {
        Some(departure) => Err(Failure {
            kind: FailureKind::Usage,
            message: format!(
                "{} is already expelled: see `engenho chain show {}`",
                departure.name, departure.block
            ),
        }),
        None => Ok(()),
    }
}

/// Returns the only ID that starts with `wanted`.
fn find<'a>(kind: &str, wanted: &str, ids: impl Iterator<Item = &'a String>) -> Result<String, Failure> {
    let digits = wanted.to_lowercase().replace(':', "");
    let matching: Vec<_> = ids
        .filter(|id| digits.len() >= ID_DIGITS_MIN && id.starts_with(&digits))
        .collect();
    let message = match matching[..] {
        [id] => return Ok(id.clone()),
        [] => format!("no valid {kind} has the id {wanted:?}: `engenho {kind} list` shows the ids"),
        _ => format!("{wanted:?} matches several {kind}s: give more digits, from `engenho {kind} list -o json`"),
    };
    Err(Failure {
        kind: FailureKind::Usage,
        message,
    })
}

/// Records a kubeconfig's certificate in the chain, if the format level supports that.
pub(crate) async fn record(
    member: &Member,
    subject: ClientSubject,
    issued: &IssuedCertificate,
) -> Result<(), AdminError> {
    let Some(serial) = Serial::of(issued.certificate()).filter(|_| member.records_access()) else {
        return Ok(());
    };
    let change = AccessChange::CertificateIssued {
        serial: serial.to_string(),
        user: subject.user,
        groups: subject.groups,
        expires_ms: issued.not_after_ms(),
    };
    member.change_access(change, &reason()).await
}

/// Returns a warning for each `--label` that NodeRestriction forbids for a member of class `node`.
pub fn ignored_labels(member: &Member, labels: &[(String, String)]) -> Vec<Finding> {
    let ignored = labels
        .iter()
        .filter(|(key, _)| member.class() == Some(Class::Node) && is_restricted_node_label(key));
    ignored
        .map(|(key, _)| {
            Finding::notice(
                "LabelIgnored",
                format!("--label {key} is ignored on a node"),
                "set it with `kubectl label node`",
            )
        })
        .collect()
}
