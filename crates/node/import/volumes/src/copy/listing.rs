//! Listings and checksums of a tree, from the tools that both GNU and BusyBox have.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result, ensure};
use rustix::fs::FileType;

use super::shell::{Shell, output};

/// Ends an entry of a listing. No path contains it.
const SEPARATOR: &[u8] = b"//\n";
/// Only root may enter a file system's `lost+found`.
const FIND: &str = "find . -path ./lost+found -prune -o";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub mode: u32,
    pub owner: (u32, u32),
    pub size: u64,
    pub allocated_bytes: u64,
    pub modified_s: i64,
    pub inode: (u64, u64),
    /// The ctime, in a form that sorts by time.
    pub changed: String,
}

impl Entry {
    pub(crate) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }

    /// Returns the metadata that a copy has too.
    pub(crate) fn portable(&self) -> (u32, (u32, u32), u64, i64) {
        (
            self.mode,
            self.owner,
            if self.kind().is_dir() { 0 } else { self.size },
            self.modified_s,
        )
    }
}

/// Entries by their path, which starts with `.`. Each one's parent is a listed directory.
pub(super) type Listing = BTreeMap<PathBuf, Entry>;
pub(super) type Checksums = BTreeMap<PathBuf, Vec<u8>>;

/// Runs `find`, and fails unless its output is complete except for files that have vanished.
async fn find(shell: &Shell, action: &str) -> Result<Vec<u8>> {
    let script = format!(
        "{{ {FIND} {action} 2>&1 >&3 | while read -r line; do case $line in *'No such file'*) ;; \
         *) echo \"$line\" >&2; exit 1;; esac; done; }} 3>&1 && echo /end/"
    );
    let (mut bytes, exit) = output(shell.command(&script)).await?;
    exit.require(&[0]).context("failed to read all files of the volume")?;
    ensure!(
        bytes.ends_with(b"/end/\n"),
        "the connection to the source was lost: repeat the command to resume"
    );
    bytes.truncate(bytes.len() - "/end/\n".len());
    Ok(bytes)
}

pub(super) async fn list(shell: &Shell) -> Result<Listing> {
    let bytes = find(shell, "! -type s -exec stat -c '%f,%u,%g,%s,%b,%Y,%d,%i,%z,%n//' {} +").await?;
    parse_listing(&bytes)
        .context("the list of the volume's files is inconsistent: stop its writers, and repeat the command")
}

pub(super) async fn checksums(shell: &Shell) -> Result<Checksums> {
    Ok(parse_checksums(&find(shell, "-type f -exec sha256sum {} +").await?))
}

fn parse_listing(mut bytes: &[u8]) -> Option<Listing> {
    let mut listing = Listing::new();
    while !bytes.is_empty() {
        let end = bytes.windows(SEPARATOR.len()).position(|window| window == SEPARATOR)?;
        let mut fields = bytes[..end].splitn(10, |byte| *byte == b',');
        let mut next = || str::from_utf8(fields.next()?).ok();
        let entry = Entry {
            mode: u32::from_str_radix(next()?, 16).ok()?,
            owner: (next()?.parse().ok()?, next()?.parse().ok()?),
            size: next()?.parse().ok()?,
            allocated_bytes: next()?.parse::<u64>().ok()?.checked_mul(512)?,
            modified_s: next()?.parse().ok()?,
            inode: (next()?.parse().ok()?, next()?.parse().ok()?),
            changed: next()?.to_owned(),
        };
        // Collecting drops a trailing slash, which would make system calls follow a symlink.
        listing.insert(
            Path::new(OsStr::from_bytes(fields.next()?)).components().collect(),
            entry,
        );
        bytes = &bytes[end + SEPARATOR.len()..];
    }
    let is_directory = |path: &Path| listing.get(path).is_some_and(|entry| entry.kind().is_dir());
    let is_inside = |path: &PathBuf| match path.components().next_back() {
        Some(Component::Normal(_)) => path.parent().is_some_and(is_directory),
        last => last == Some(Component::CurDir),
    };
    (is_directory(Path::new(".")) && listing.keys().all(is_inside)).then_some(listing)
}

/// Parses the output of sha256sum. GNU's escapes line breaks in a name and marks the line, and BusyBox's prints them.
fn parse_checksums(bytes: &[u8]) -> Checksums {
    let mut found: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
    for line in bytes.strip_suffix(b"\n").unwrap_or(bytes).split(|byte| *byte == b'\n') {
        let escaped = line.strip_prefix(b"\\");
        let parts = escaped.unwrap_or(line).split_at_checked(64);
        if let Some((sum, rest)) = parts.filter(|(_, rest)| rest.starts_with(b"  ./")) {
            found.push((
                if escaped.is_some() {
                    unescape(&rest[2..])
                } else {
                    rest[2..].to_vec()
                },
                sum.to_vec(),
            ));
        } else if let Some((name, _)) = found.last_mut() {
            name.push(b'\n');
            name.extend(line);
        }
    }
    found
        .into_iter()
        .map(|(name, sum)| (OsStr::from_bytes(&name).into(), sum))
        .collect()
}

fn unescape(name: &[u8]) -> Vec<u8> {
    let mut bytes = name.iter().copied();
    let next = || match bytes.next()? {
        b'\\' => bytes.next().map(|byte| match byte {
            b'n' => b'\n',
            b'r' => b'\r',
            other => other,
        }),
        plain => Some(plain),
    };
    std::iter::from_fn(next).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing_with(path: &str) -> Option<Listing> {
        let entries = [("41ed", "."), ("41ed", "./dir"), ("a1ff", "./link"), ("81a4", path)];
        parse_listing(
            entries
                .map(|(mode, path)| format!("{mode},0,0,1,8,5,1,2,time,{path}//\n"))
                .concat()
                .as_bytes(),
        )
    }

    proptest::proptest! {
        #[test]
        fn any_file_name_is_parsed(name in "[a-z, \\\\\n\ré]{1,12}") {
            let (path, sum) = (format!("./dir/{name}"), "0".repeat(64));
            assert!(listing_with(&path).unwrap().contains_key(Path::new(&path)));
            let escaped = path.replace('\\', "\\\\").replace('\n', "\\n").replace('\r', "\\r");
            for output in [format!("{sum}  {path}\n"), format!("\\{sum}  {escaped}\n")] {
                assert!(parse_checksums(output.as_bytes()).contains_key(Path::new(&path)));
            }
        }

        #[test]
        fn path_that_leaves_the_tree_is_refused(path in "(|\\.\\.|\\./link|\\./dir/\\.\\.|\\./\\.\\.)(/[a-z]{1,3}){1,2}") {
            assert_eq!(listing_with(&path), None);
        }
    }
}
