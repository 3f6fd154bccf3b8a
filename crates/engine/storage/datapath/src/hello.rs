//! The first exchange on a link: the dialler names the volume, and the other node admits it or gives a reason.

use bytes::Bytes;
use engenho_peer_link::Link;

/// Follows the volume's name on a link for the repair of a snapshot. No volume can have such a name, so an earlier
/// release refuses the link.
pub(crate) const REPAIR_SUFFIX: &str = "/repair";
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
    let reason = Bytes::from_static(b"its record does not name this node as the primary, or as a snapshot's holder");
    if link.sender.send(reason, Bytes::new()).is_ok() {
        // Closing the link first would drop the reason.
        let _ = link.receiver.recv();
    }
}
