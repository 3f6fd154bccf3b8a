//! Sizes of a client's terminal: JSON objects one after the other, cut anywhere.

use engenho_cri::TerminalSize;
use serde::Deserialize;

/// No object is so long, bytes.
const SIZE_BYTES_MAX: usize = 4096;

#[derive(Deserialize)]
struct Size {
    #[serde(rename = "Width", alias = "width", default)]
    width: u16,
    #[serde(rename = "Height", alias = "height", default)]
    height: u16,
}

/// What came of an object that is not complete yet.
#[derive(Debug, Default)]
pub(crate) struct Sizes {
    rest: Vec<u8>,
}

impl Sizes {
    /// The last size that is complete with these bytes. The ones before it are over already.
    ///
    /// # Errors
    /// The client sends something else: nothing that follows can be read.
    pub fn take(&mut self, data: &[u8]) -> Result<Option<TerminalSize>, serde_json::Error> {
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
    fn the_last_one_counts() {
        let mut sizes = Sizes::default();
        let two = b"{\"Width\":80,\"Height\":24}\n{\"width\":100,\"height\":30}\n";
        assert_eq!(sizes.take(two).unwrap(), Some(size(100, 30)));
        assert_eq!(sizes.take(b"").unwrap(), None);
        assert!(sizes.take(b"hello").is_err());
        assert!(Sizes::default().take(&[b'{'; 10]).is_err());
        let long = format!("{{\"x\":\"{}", "y".repeat(5000));
        assert!(Sizes::default().take(long.as_bytes()).is_err());
    }

    proptest! {
        #[test]
        fn sizes_may_be_cut_anywhere(all in proptest::collection::vec(any::<(u16, u16)>(), 1..5), step in 1..30usize) {
            let text: String = all.iter().map(|(w, h)| format!("{{\"Width\":{w},\"Height\":{h}}}\n")).collect();
            let mut sizes = Sizes::default();
            let mut last = None;
            for piece in text.as_bytes().chunks(step) {
                last = sizes.take(piece).unwrap().or(last);
            }
            let (width, height) = all[all.len() - 1];
            prop_assert_eq!(last, Some(size(width, height)));
        }
    }
}
