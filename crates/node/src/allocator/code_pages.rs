//! Unmapping of the executable's clean pages. Most were needed only at the start or by a past load. They stay in the
//! page cache, and a minor fault maps one again.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::ops::Range;

use super::os;

/// An entry of `/proc/PID/smaps`.
struct Mapping {
    addresses: Range<usize>,
    is_writable: bool,
    /// Device and inode of the file. `None` for anonymous memory.
    file: Option<(String, u64)>,
    /// True if no page differs from the file, as those with relocations or a debugger's breakpoints do.
    is_clean: bool,
}

impl Mapping {
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split_ascii_whitespace();
        let (start, end) = fields.next()?.split_once('-')?;
        let address = |text| usize::from_str_radix(text, 16).ok();
        let addresses = address(start)?..address(end)?;
        let is_writable = fields.next()?.contains('w');
        let device = fields.nth(1)?.to_owned();
        let inode = fields.next()?.parse().ok()?;
        Some(Self {
            addresses,
            is_writable,
            file: (inode != 0).then_some((device, inode)),
            is_clean: false,
        })
    }
}

/// Addresses whose pages are read-only and equal their file's.
pub(super) struct CleanPages(Range<usize>);

impl CleanPages {
    pub(super) fn addresses(&self) -> Range<usize> {
        self.0.clone()
    }
}

/// Unmaps the pages of the code and the constants.
pub(super) fn unmap() -> io::Result<()> {
    let smaps = BufReader::new(File::open("/proc/self/smaps")?);
    let code = (unmap as fn() -> io::Result<()>) as usize;
    clean_pages(smaps, code).iter().try_for_each(os::discard)
}

/// Returns the clean mappings of the file that is mapped at the address `code`.
fn clean_pages(smaps: impl BufRead, code: usize) -> Vec<CleanPages> {
    let mut mappings: Vec<Mapping> = Vec::new();
    for line in smaps.lines().map_while(Result::ok) {
        if let Some(mapping) = Mapping::parse(&line) {
            let is_last = mapping.is_writable && mapping.addresses.start > code;
            mappings.push(mapping);
            if is_last {
                break;
            }
        } else if let (Some(size), Some(last)) = (line.strip_prefix("Anonymous:"), mappings.last_mut()) {
            last.is_clean = size.trim() == "0 kB";
        }
    }
    let own = mappings.iter().find(|mapping| mapping.addresses.contains(&code));
    let own = own.and_then(|mapping| mapping.file.as_ref());
    let clean = |pair: &[Mapping]| {
        let [mapping, next] = pair else { return None };
        let is_own = own.is_some() && mapping.file.as_ref() == own;
        // The relocated data precedes the writable data. Emulators report it as clean.
        let is_constant = !mapping.is_writable && !next.is_writable;
        (is_own && is_constant && mapping.is_clean).then(|| CleanPages(mapping.addresses.clone()))
    };
    mappings.windows(2).filter_map(clean).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each entry has the permissions, the inode and the anonymous kB of one page.
    fn clean_among(entries: &[(&str, u64, u64)], code_page: usize) -> Vec<usize> {
        let entry = |(page, (permissions, inode, anonymous)): (usize, &(&str, u64, u64))| {
            let addresses = format!("{:x}-{:x}", page << 12, (page + 1) << 12);
            format!("{addresses} {permissions} 0 fe:00 {inode} /a-b c\nRss: 4 kB\nAnonymous:   {anonymous} kB\n")
        };
        let smaps = String::from_iter(entries.iter().enumerate().map(entry));
        let found = clean_pages(smaps.as_bytes(), code_page << 12);
        found.iter().map(|pages| pages.addresses().start >> 12).collect()
    }

    #[test]
    fn only_unchanged_read_only_pages_of_the_executable_are_clean() {
        let layout = |inode, code_kb, relocated_kb| {
            let own = [
                ("r--p", inode, 0),
                ("r-xp", inode, code_kb),
                ("r--p", inode, relocated_kb),
                ("rw-p", inode, 0),
            ];
            clean_among(&[&[("r--p", 9, 0)], &own[..], &[("r-xp", 9, 0)]].concat(), 2)
        };
        assert_eq!(layout(7, 0, 4), [1, 2]);
        assert_eq!(layout(7, 0, 0), [1, 2], "an emulator");
        assert_eq!(layout(7, 4, 4), [1], "a breakpoint");
        assert!(layout(0, 0, 0).is_empty(), "a packed executable");
    }

    #[test]
    fn this_program_runs_on_without_its_pages() {
        let smaps = BufReader::new(File::open("/proc/self/smaps").unwrap());
        assert!(!clean_pages(smaps, (unmap as fn() -> io::Result<()>) as usize).is_empty());
        unmap().unwrap();
        assert_eq!(format!("{:?}", Box::new(7) as Box<dyn std::fmt::Debug>), "7");
    }
}
