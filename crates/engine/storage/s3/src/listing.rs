//! Parser of bucket listings.

use std::path::PathBuf;

use anyhow::Result;
use jiff::Timestamp;
use percent_encoding::percent_decode_str;

use super::{SCHEME, not_s3, xml};

/// Maximum length of an object key, as in S3.
const KEY_BYTES_MAX: usize = 1024;

/// An object in the folder.
pub struct Object {
    /// Name within the folder.
    pub name: String,
    /// The object's `s3://` URL.
    pub url: PathBuf,
    /// Modification time, in milliseconds since the Unix epoch.
    pub modified_ms: u64,
    /// Size of the object.
    pub bytes: u64,
}

/// One page of a listing.
pub struct Page {
    /// The objects that are directly in the folder.
    pub objects: Vec<Object>,
    /// The token of the next page, if there is one.
    pub next: Option<String>,
}

#[derive(Default)]
pub(super) struct Entry {
    pub key: String,
    modified: Option<Timestamp>,
    pub bytes: Option<u64>,
}

/// One page of a listing, with objects of any kind.
pub(super) struct Listing {
    pub entries: Vec<Entry>,
    pub token: Option<String>,
    /// Names the next page if the server has answered with version 1 of the listing.
    pub marker: Option<String>,
}

/// Parses a `ListObjectsV2` response, for the objects with a file name extension. `folder` is empty, or ends with a slash.
pub fn parse_listing(document: &str, bucket: &str, folder: &str, extension: &str) -> Result<Page> {
    let listing = parse(document)?;
    Ok(Page {
        objects: files(listing.entries, bucket, folder, extension),
        next: listing.token,
    })
}

pub(super) fn parse(document: &str) -> Result<Listing> {
    let (mut entries, mut entry) = (Vec::<Entry>::new(), Entry::default());
    let (mut is_listing, mut is_encoded, mut is_truncated) = (false, false, None);
    let (mut token, mut marker) = (None, None);
    let walked = xml::walk(document, |path, text| match path {
        ["ListBucketResult" | "ListBucketV2Result" | "ListObjectsV2Output"] => is_listing = true,
        [_, "Contents", "Key"] => entry.key = text,
        [_, "Contents", "LastModified"] => entry.modified = text.trim().parse().ok(),
        [_, "Contents", "Size"] => entry.bytes = text.trim().parse().ok(),
        [_, "Contents"] => entries.push(std::mem::take(&mut entry)),
        [_, "EncodingType"] => is_encoded = text.trim() == "url",
        [_, "IsTruncated"] => is_truncated = Some(matches!(text.trim(), "true" | "True" | "1")),
        [_, "NextContinuationToken"] if !text.is_empty() => token = Some(text),
        [_, "NextMarker"] if !text.is_empty() => marker = Some(text),
        _ => {}
    });
    walked.map_err(not_s3)?;
    if !is_listing {
        return Err(not_s3("it is not the listing of a bucket"));
    }
    // Keys and markers are encoded, but tokens are not.
    let decode = |key: String| {
        if !is_encoded {
            return key;
        }
        let spaced = key.replace('+', " ");
        percent_decode_str(&spaced).decode_utf8_lossy().into_owned()
    };
    let marker = if is_truncated == Some(true) && token.is_none() {
        let last = marker.or_else(|| entries.last().map(|last| last.key.clone()));
        Some(decode(
            last.ok_or_else(|| not_s3("a partial listing names no next page"))?,
        ))
    } else {
        None
    };
    for found in &mut entries {
        found.key = decode(std::mem::take(&mut found.key));
    }
    Ok(Listing {
        entries,
        token: token.filter(|_| is_truncated != Some(false)),
        marker,
    })
}

/// Returns the objects with a file name extension that are directly in `folder`.
pub(super) fn files(entries: Vec<Entry>, bucket: &str, folder: &str, extension: &str) -> Vec<Object> {
    let objects = entries.into_iter().filter_map(|found| {
        let key = found.key;
        // A name from a listing is deleted later, so it must not lead out of the folder.
        let name = key
            .strip_prefix(folder)
            .filter(|name| !name.contains(['/', '\\']))?
            .to_owned();
        let object = Object {
            name,
            url: PathBuf::from(format!("{SCHEME}{bucket}/{key}")),
            modified_ms: u64::try_from(found.modified?.as_millisecond()).ok()?,
            bytes: found.bytes?,
        };
        (key.len() <= KEY_BYTES_MAX && object.url.extension()? == extension).then_some(object)
    });
    objects.collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;

    use super::*;

    fn listing(content: &str) -> String {
        format!(r#"<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">{content}</ListBucketResult>"#)
    }

    fn object(key: &str) -> String {
        format!("<Contents><Key>{key}</Key><LastModified>2027-01-01T00:00:00Z</LastModified><Size>1</Size></Contents>")
    }

    #[test]
    fn listing_has_only_snapshots_directly_in_the_folder() {
        let long = format!("f/{}.snapshot", "a".repeat(KEY_BYTES_MAX));
        let keys = [
            "f/a.snapshot",
            "f/a.txt",
            "g/a.snapshot",
            "f/../a.snapshot",
            "f/sub/a.snapshot",
            &long,
        ];
        let page = parse_listing(&listing(&keys.map(object).concat()), "b", "f/", "snapshot").unwrap();
        let paths = Vec::from_iter(page.objects.iter().map(|object| &object.url));
        assert_eq!(paths, [Path::new("s3://b/f/a.snapshot")]);
    }

    #[test]
    fn deep_nesting_and_entities_are_harmless() {
        let nested = listing(&("<a>".repeat(200_000) + &"</a>".repeat(200_000)));
        let entities = format!(r#"<!DOCTYPE a [<!ENTITY a "&a;&a;">]>{}"#, listing(&object("&a;")));
        for document in [nested, entities] {
            assert!(!parse_listing(&document, "b", "", "snapshot").is_ok_and(|page| !page.objects.is_empty()));
        }
    }

    #[test]
    fn listing_is_read_in_any_namespace() {
        let content = object("a+b%2Fc%2B.snapshot")
            + "<Contents><Owner/></Contents><MaxKeys>100000</MaxKeys><EncodingType>url</EncodingType>\
               <NextContinuationToken>a+%2F&amp;</NextContinuationToken>";
        for namespace in ["", " xmlns='http://doc.s3.amazonaws.com/2006-03-01'"] {
            let document = format!("<?xml version='1.0'?><ListBucketResult{namespace}>{content}</ListBucketResult>");
            let page = parse_listing(&document, "b", "a b/", "snapshot").unwrap();
            assert_eq!(page.objects[0].name, "c+.snapshot");
            assert_eq!(page.next.as_deref(), Some("a+%2F&"));
        }
    }

    #[test]
    fn other_or_partial_documents_are_not_empty_listings() {
        let partial = listing("<IsTruncated>true</IsTruncated>");
        for document in [
            "",
            "<html/>",
            "<ListAllMyBucketsResult/>",
            "<ListBucketResult>",
            partial.as_str(),
        ] {
            assert!(parse_listing(document, "b", "", "snapshot").is_err(), "{document}");
        }
    }

    proptest! {
        #[test]
        fn listing_takes_memory_in_proportion(
            parts in prop::collection::vec(prop_oneof![
                "[a-z/.%&]{0,20}".prop_map(|key| object(&format!("{key}.snapshot"))),
                "</?(Contents|Key|Size|a|NextContinuationToken|IsTruncated)( xmlns(:a)?=\"a\")?/?>",
                ".{0,9}",
            ], 0..8),
            repeats in 1_usize..200,
        ) {
            let document = listing(&parts.concat().repeat(repeats));
            let used = allocation_counter::measure(|| match parse_listing(&document, "b", "", "snapshot") {
                Ok(page) => assert!(page.objects.iter().all(|object| !object.name.contains('/'))),
                Err(error) => assert!(error.to_string().len() < 4096),
            });
            prop_assert!(used.bytes_max <= 65_536 + 128 * document.len() as u64, "{used:?}");
        }
    }
}
