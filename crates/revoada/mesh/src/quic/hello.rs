//! The hello exchange on the first stream of a connection: each side checks the other's cluster, clock and epoch.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use quinn::{Connection, RecvStream, SendStream, VarInt};
use revoada_core::MemberId;
use tracing::debug;

use super::dial::{DIAL_DEADLINE, printable};
use super::join::connect_once;
use super::tls::ALPN_MESH;
use crate::error::{CLOCK_SKEW_MS_MAX, MeshError, Refusal};
use crate::identity::Identity;
use crate::trust::{Standing, Trust};
use crate::wire::{FrameError, Hello, Verdict, decode_hello, decode_verdict, read_frame, write_frame};

/// Time that the last sender waits for the other side to read its verdict.
const CLOSE_GRACE: Duration = Duration::from_millis(500);

/// This member's side of the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Dialler,
    Acceptor,
}

/// Validates the peer's hello.
pub(crate) fn validate_hello(
    peer: MemberId,
    standing: Standing,
    ours: &Hello,
    theirs: &Hello,
) -> Result<(), MeshError> {
    if theirs.cluster != ours.cluster {
        return Err(MeshError::WrongCluster {
            peer,
            ours: ours.cluster,
            theirs: theirs.cluster,
        });
    }
    if ours.unix_ms.abs_diff(theirs.unix_ms) > CLOCK_SKEW_MS_MAX {
        let skew_ms = i64::try_from(i128::from(theirs.unix_ms) - i128::from(ours.unix_ms)).unwrap_or(i64::MAX);
        return Err(MeshError::ClockSkew {
            peer,
            skew_ms,
            ours_unix_ms: ours.unix_ms,
            theirs_unix_ms: theirs.unix_ms,
        });
    }
    if theirs.epoch != ours.epoch || standing == Standing::Fenced {
        return Err(MeshError::Fenced {
            peer,
            ours: ours.epoch,
            theirs: theirs.epoch,
        });
    }
    Ok(())
}

/// Formats the refusal reason from the point of view of the other side, for which clocks and epochs are swapped.
fn refusal_reason(error: &MeshError) -> String {
    match error {
        MeshError::ClockSkew {
            skew_ms,
            ours_unix_ms,
            theirs_unix_ms,
            ..
        } => {
            format!(
                "clock skew of {} s: your clock says {theirs_unix_ms} ms, mine {ours_unix_ms} ms",
                skew_ms.unsigned_abs() / 1000
            )
        }
        MeshError::Fenced { ours, theirs, .. } => format!("the cluster is at epoch {ours}, you are at {theirs}"),
        MeshError::WrongCluster { ours, theirs, .. } => {
            format!("the peer belongs to cluster {ours}, this member to {theirs}")
        }
        other => other.to_string(),
    }
}

/// Exchanges hellos and verdicts. On failure the connection is closed with the reason.
pub(crate) async fn exchange_hellos(
    side: Side,
    connection: &Connection,
    peer: MemberId,
    ours: &Hello,
    trust: &dyn Trust,
) -> Result<Hello, MeshError> {
    let result = exchange(side, connection, peer, ours, trust).await;
    if let Err(error) = &result {
        if side == Side::Dialler {
            // Let the acceptor read the verdict before the connection closes.
            let _ = tokio::time::timeout(CLOSE_GRACE, connection.closed()).await;
        }
        let refusal = error.refusal().unwrap_or(Refusal::Protocol);
        connection.close(VarInt::from_u32(refusal.code()), refusal_reason(error).as_bytes());
    }
    result
}

async fn exchange(
    side: Side,
    connection: &Connection,
    peer: MemberId,
    ours: &Hello,
    trust: &dyn Trust,
) -> Result<Hello, MeshError> {
    let failed = |error: FrameError| frame_error(peer, connection, error);
    let standing = trust.standing(peer);
    let mut ours = ours.clone();
    // A fenced peer needs only the cluster, the clock and the epoch to accept the proof.
    if standing == Standing::Fenced {
        ours.name.clear();
        ours.software.clear();
        ours.addresses.clear();
    }
    let ours = &ours;
    let validate = |theirs: &Hello| {
        let result = validate_hello(peer, standing, ours, theirs).and_then(|()| {
            let checked = trust.check_release(
                &printable(theirs.name.as_bytes()),
                &printable(theirs.software.as_bytes()),
            );
            checked.map_err(|reason| MeshError::Release { reason })
        });
        let verdict = match &result {
            Ok(()) => Verdict::Accept,
            Err(error) => {
                let proves = matches!(error, MeshError::Fenced { .. }) && ours.epoch >= theirs.epoch;
                let evidence = if proves { trust.evidence() } else { Bytes::new() };
                Verdict::refuse(
                    error.refusal().unwrap_or(Refusal::Protocol).code(),
                    refusal_reason(error),
                    evidence,
                )
            }
        };
        (result, verdict)
    };
    let (theirs, validated, their_verdict) = match side {
        Side::Dialler => {
            let (mut send, mut recv) = open(connection, peer).await?;
            write_frame(&mut send, ours).await.map_err(failed)?;
            let theirs = decode_hello(&read_frame(&mut recv).await.map_err(failed)?).map_err(failed)?;
            let their_verdict = decode_verdict(&read_frame(&mut recv).await.map_err(failed)?).map_err(failed)?;
            let (validated, verdict) = validate(&theirs);
            write_frame(&mut send, &verdict).await.map_err(failed)?;
            let _ = send.finish();
            (theirs, validated, their_verdict)
        }
        Side::Acceptor => {
            let (mut send, mut recv) = connection
                .accept_bi()
                .await
                .map_err(|error| super::dial::connection_error(peer, None, &error))?;
            let theirs = decode_hello(&read_frame(&mut recv).await.map_err(failed)?).map_err(failed)?;
            let (validated, verdict) = validate(&theirs);
            write_frame(&mut send, ours).await.map_err(failed)?;
            write_frame(&mut send, &verdict).await.map_err(failed)?;
            let _ = send.finish();
            let their_verdict = decode_verdict(&read_frame(&mut recv).await.map_err(failed)?).map_err(failed)?;
            (theirs, validated, their_verdict)
        }
    };
    if let Verdict::Refuse { code, evidence, .. } = &their_verdict
        && Refusal::from_code(u64::from(*code)) == Some(Refusal::Fenced)
        && !evidence.is_empty()
        && theirs.cluster == ours.cluster
        && theirs.epoch >= ours.epoch
    {
        debug!(peer = %peer.short(), epoch = theirs.epoch, "received proof of a higher epoch");
        trust.on_evidence(peer, theirs.epoch, evidence.clone());
    }
    // The local validation error is more informative than the peer's reason.
    validated?;
    match their_verdict {
        Verdict::Accept => Ok(theirs),
        Verdict::Refuse { code, reason, .. } => match Refusal::from_code(u64::from(code)) {
            Some(Refusal::Fenced) => Err(MeshError::Fenced {
                peer,
                ours: ours.epoch,
                theirs: theirs.epoch,
            }),
            Some(refusal) => Err(MeshError::Refused { peer, refusal, reason }),
            None => Err(MeshError::Protocol {
                peer,
                detail: format!("refused with code {code}: {reason}"),
            }),
        },
    }
}

/// Returns the software version of a running member. It needs no mesh, and neither side keeps a connection.
pub async fn peer_version(
    identity: &Identity,
    peer: MemberId,
    address: SocketAddr,
    ours: &Hello,
) -> Result<String, MeshError> {
    let ask = async {
        let connection = connect_once(identity, address, Some(peer), ALPN_MESH).await?;
        let failed = |error: FrameError| frame_error(peer, &connection, error);
        let (mut send, mut recv) = open(&connection, peer).await?;
        write_frame(&mut send, ours).await.map_err(failed)?;
        let theirs = decode_hello(&read_frame(&mut recv).await.map_err(failed)?).map_err(failed)?;
        // Without a refusal's code, the peer takes this for a lost connection, and logs no warning.
        connection.close(VarInt::from_u32(0), b"version probe");
        Ok(printable(theirs.software.as_bytes()))
    };
    let late = MeshError::Timeout {
        what: "hello",
        waited_ms: DIAL_DEADLINE.as_millis() as u64,
    };
    tokio::time::timeout(DIAL_DEADLINE, ask).await.unwrap_or(Err(late))
}

async fn open(connection: &Connection, peer: MemberId) -> Result<(SendStream, RecvStream), MeshError> {
    connection
        .open_bi()
        .await
        .map_err(|error| super::dial::connection_error(peer, None, &error))
}

/// Converts a frame error. If the peer closed the connection, its close reason is used.
fn frame_error(peer: MemberId, connection: &Connection, error: FrameError) -> MeshError {
    match (&error, connection.close_reason()) {
        (FrameError::Io(_), Some(reason)) => super::dial::connection_error(peer, None, &reason),
        (FrameError::Io(_), None) => MeshError::Lost {
            peer,
            cause: error.to_string(),
        },
        (FrameError::Version { .. }, _) => MeshError::Version {
            address: connection.remote_address(),
            detail: error.to_string(),
        },
        _ => MeshError::Protocol {
            peer,
            detail: error.to_string(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use revoada_core::ClusterId;

    const PEER: MemberId = MemberId([1; 32]);

    fn hello(cluster: u8, epoch: u64, unix_ms: u64) -> Hello {
        Hello {
            cluster: ClusterId([cluster; 32]),
            epoch,
            boot: 1,
            unix_ms,
            name: "n".into(),
            software: "v".into(),
            addresses: vec![],
        }
    }

    #[test]
    fn hello_is_checked_for_cluster_then_clock_then_epoch() {
        let ours = hello(1, 2, 10_000_000);
        let say = |theirs| validate_hello(PEER, Standing::Admitted, &ours, &theirs).map_err(|error| error.refusal());
        assert_eq!(say(hello(1, 2, 10_000_000 + CLOCK_SKEW_MS_MAX)), Ok(()));
        assert_eq!(say(hello(2, 1, 0)), Err(Some(Refusal::WrongCluster)));
        assert_eq!(say(hello(1, 1, u64::MAX)), Err(Some(Refusal::ClockSkew)));
        assert_eq!(say(hello(1, 1, 10_000_000)), Err(Some(Refusal::Fenced)));
        let fenced = validate_hello(PEER, Standing::Fenced, &ours, &hello(1, 2, 10_000_000));
        assert_eq!(fenced.unwrap_err().refusal(), Some(Refusal::Fenced));
    }

    #[test]
    fn clock_skew_is_reported_to_both_sides() {
        let hour = 3_600_000;
        let error = validate_hello(PEER, Standing::Admitted, &hello(1, 1, hour), &hello(1, 1, 2 * hour)).unwrap_err();
        assert!(error.to_string().contains("3600 s ahead of this member's"), "{error}");
        assert_eq!(
            refusal_reason(&error),
            "clock skew of 3600 s: your clock says 7200000 ms, mine 3600000 ms"
        );
    }
}
