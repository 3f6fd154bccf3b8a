//! Persistence of the image records: `images.json` and a checksummed copy. The copy exists because imported images
//! cannot be pulled again.

use std::io;
use std::path::Path;

use foundation::versioned::Format;
use foundation::{file, input};
use serde::de::IgnoredAny;

use super::records::{Image, Records, UnpackedLayer};
use crate::digest::Digest;
use crate::error::ContentError;

/// Releases up to 0.3.0 write no version, and ignore it. Their files are version 1 without its optional fields.
const FORMAT: Format = Format { version: 1 };
const FILE: &str = "images.json";
const COPY: &str = "images.json.copy";

/// Maximum size of the records file, enough for tens of thousands of images.
const BYTES_MAX: u64 = 64 << 20;

/// Returns the records, and true if both files hold exactly these records.
///
/// The files differ after corruption, after a crash between the two writes, and after a run of engenho 0.1.0, which
/// writes no copy. In that case, every image of either file for which `is_whole` holds is kept.
pub(super) fn load(dir: &Path, is_whole: impl Fn(&Image) -> bool) -> Result<(Records, bool), ContentError> {
    let path = dir.join(FILE);
    let (content, copy) = (read(&path)?, read(&dir.join(COPY))?);
    let copy = copy.as_deref().and_then(verified);
    check_version(&path, copy, content.as_deref())?;
    let is_stored = content.as_deref() == copy;
    let plain = match content.map(|content| serde_json::from_slice::<Records>(&content)) {
        Some(Err(error)) => {
            tracing::error!(
                path = %path.display(),
                %error,
                has_copy = copy.is_some(),
                "image records file is corrupt; renaming it to images.json.damaged"
            );
            file::rename(&path, &dir.join("images.json.damaged"))
                .map_err(|error| ContentError::io("failed to rename", &path, error))?;
            Records::default()
        }
        parsed => parsed.and_then(Result::ok).unwrap_or_default(),
    };
    let copy = copy.filter(|_| !is_stored);
    let Some(mut records) = copy.and_then(|copy| serde_json::from_slice::<Records>(copy).ok()) else {
        return Ok((plain, is_stored));
    };
    for image in plain.images.values().filter(|image| is_whole(image)) {
        records.add(Image::clone(image));
    }
    for (name, record) in &plain.tags {
        if records.tags.get(name) != Some(record) && records.find(name).is_some_and(|image| record.build.is(image)) {
            records.merge_tag(name.clone(), record.clone());
        }
    }
    // Directory numbers may have been reused. Layers on which the files disagree are unpacked again.
    records.layers.retain(|id, layer| {
        plain.layers.get(id).is_some_and(|other| {
            *layer
                == UnpackedLayer {
                    userxattr: other.userxattr.or(layer.userxattr),
                    ..other.clone()
                }
        })
    });
    Ok((records, false))
}

/// Fails if the image store in `dir` has a format that this build cannot open. It changes nothing, and blocks.
pub fn check_store_format(dir: &Path) -> Result<(), ContentError> {
    let path = dir.join(FILE);
    let (content, copy) = (read(&path)?, read(&dir.join(COPY))?);
    check_version(&path, copy.as_deref().and_then(verified), content.as_deref())
}

/// Returns the records without repairing them. A store of which neither file is intact has none.
pub(crate) fn peek(dir: &Path) -> Result<Records, ContentError> {
    let (content, copy) = (read(&dir.join(FILE))?, read(&dir.join(COPY))?);
    let parse = |bytes: &[u8]| serde_json::from_slice::<Records>(bytes).ok();
    let records = content.as_deref().and_then(parse);
    Ok(records
        .or_else(|| copy.as_deref().and_then(verified).and_then(parse))
        .unwrap_or_default())
}

/// Returns the content of the copy, if its checksum is right.
fn verified(copy: &[u8]) -> Option<&[u8]> {
    let (checksum, content) = std::str::from_utf8(copy).ok()?.split_once('\n')?;
    (Digest::of(content.as_bytes()).hex() == checksum).then_some(content.as_bytes())
}

fn check_version(path: &Path, copy: Option<&[u8]>, content: Option<&[u8]>) -> Result<(), ContentError> {
    // The checksum tells a newer version from a damaged digit.
    match copy.or(content).map(|bytes| FORMAT.decode::<IgnoredAny>(path, bytes)) {
        Some(Err(error @ foundation::versioned::Error::Version { .. })) => {
            Err(ContentError::Invalid(error.to_string()))
        }
        _ => Ok(()),
    }
}

/// Replaces both files.
pub(super) fn save(dir: &Path, records: &Records) -> Result<(), ContentError> {
    let path = dir.join(FILE);
    let write = || {
        let content = FORMAT.encode(records)?;
        file::replace(&path, &content, file::PRIVATE)?;
        file::replace(
            &dir.join(COPY),
            [Digest::of(&content).hex().as_bytes(), b"\n", &content].concat(),
            file::PRIVATE,
        )
    };
    write().map_err(|error| ContentError::io("failed to write", &path, error))
}

fn read(path: &Path) -> Result<Option<Vec<u8>>, ContentError> {
    match input::read(path, BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        content => content
            .map(Some)
            .map_err(|error| ContentError::io("failed to read", path, error)),
    }
}

#[cfg(test)]
#[path = "index_tests.rs"]
mod tests;
