//! Decoder of terminal resize messages: a stream of JSON objects, split at arbitrary points.

use engenho_cri::TerminalSize;
use serde::Deserialize;

/// Maximum size of one message, in bytes.
const SIZE_BYTES_MAX: usize = 4096;

#[derive(Deserialize)]
struct Size {
    #[serde(rename = "Width", alias = "width", default)]
    width: u16,
    #[serde(rename = "Height", alias = "height", default)]
    height: u16,
}

/// Incremental decoder that buffers an incomplete message.
#[derive(Debug, Default)]
pub(crate) struct ResizeDecoder {
    rest: Vec<u8>,
}

impl ResizeDecoder {
    /// Consumes `data` and returns the last complete size, which supersedes earlier ones.
    ///
    /// # Errors
    /// The input is not a resize message. The stream cannot be decoded further.
    pub(crate) fn take(&mut self, data: &[u8]) -> Result<Option<TerminalSize>, serde_json::Error> {
        self.rest.extend_from_slice(data);
        let mut sizes = serde_json::Deserializer::from_slice(&self.rest).into_iter::<Size>();
        let mut last = None;
        let problem = loop {
            match sizes.next() {
                Some(Ok(Size { width, height })) => last = Some(TerminalSize { width, height }),
                Some(Err(error)) => break Some(error),
                None => break None,
            }
        };
        let read = sizes.byte_offset();
        match problem {
            Some(error) if !error.is_eof() || self.rest.len() - read > SIZE_BYTES_MAX => return Err(error),
            Some(_) => drop(self.rest.drain(..read)),
            None => self.rest.clear(),
        }
        Ok(last)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn size(width: u16, height: u16) -> TerminalSize {
        TerminalSize { width, height }
    }

    #[test]
    fn last_complete_size_wins() {
        let mut sizes = ResizeDecoder::default();
        let two = b"{\"Width\":80,\"Height\":24}\n{\"width\":100,\"height\":30}\n";
        assert_eq!(sizes.take(two).unwrap(), Some(size(100, 30)));
        assert_eq!(sizes.take(b"").unwrap(), None);
        assert!(sizes.take(b"hello").is_err());
        assert!(ResizeDecoder::default().take(&[b'{'; 10]).is_err());
        let long = format!("{{\"x\":\"{}", "y".repeat(5000));
        assert!(ResizeDecoder::default().take(long.as_bytes()).is_err());
    }

    proptest! {
        #[test]
        fn decoding_is_independent_of_chunk_boundaries(all in proptest::collection::vec(any::<(u16, u16)>(), 1..5), step in 1..30usize) {
            let text: String = all.iter().map(|(w, h)| format!("{{\"Width\":{w},\"Height\":{h}}}\n")).collect();
            let mut sizes = ResizeDecoder::default();
            let mut last = None;
            for piece in text.as_bytes().chunks(step) {
                last = sizes.take(piece).unwrap().or(last);
            }
            let (width, height) = all[all.len() - 1];
            prop_assert_eq!(last, Some(size(width, height)));
        }
    }
}
