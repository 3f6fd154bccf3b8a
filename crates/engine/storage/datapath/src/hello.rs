//! The first exchange on a link: the primary names the volume, and the replica's node admits it or gives a reason.

use bytes::Bytes;
use engenho_peer_link::Link;

const ADMITTED: &[u8] = b"ok";
const REASON_BYTES_MAX: usize = 200;

#[derive(Debug, thiserror::Error)]
pub(crate) enum HelloError {
    #[error(transparent)]
    Link(#[from] engenho_peer_link::Error),
    #[error("the peer refused: {0}")]
    Refused(String),
}

/// Asks for `volume`, and waits until the peer admits this link.
pub(crate) fn request(link: &mut Link, volume: &str) -> Result<(), HelloError> {
    link.sender
        .send(Bytes::copy_from_slice(volume.as_bytes()), Bytes::new())?;
    match &link.receiver.recv()?[..] {
        ADMITTED => Ok(()),
        reason => Err(HelloError::Refused(
            reason[..reason.len().min(REASON_BYTES_MAX)].escape_ascii().to_string(),
        )),
    }
}

/// Returns the volume that the peer asks for.
pub(crate) fn requested(link: &mut Link) -> Option<String> {
    String::from_utf8(link.receiver.recv().ok()?.into()).ok()
}

/// Admits the link. If this fails, so does the next read.
pub(crate) fn admit(link: &Link) {
    let _ = link.sender.send(Bytes::from_static(ADMITTED), Bytes::new());
}

/// Refuses the link, without revealing whether the volume is here.
pub(crate) fn refuse(mut link: Link) {
    let reason = Bytes::from_static(b"its record does not name this node as the primary");
    if link.sender.send(reason, Bytes::new()).is_ok() {
        // Closing the link first would drop the reason.
        let _ = link.receiver.recv();
    }
}
