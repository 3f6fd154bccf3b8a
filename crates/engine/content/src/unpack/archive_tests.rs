//! Tests of the tar reader, with valid and malformed archives.

use proptest::prelude::*;
use tar::{Builder, EntryType, Header};

use super::*;

fn members(archive: &[u8]) -> io::Result<Vec<(TarEntry, Vec<u8>)>> {
    let mut members = Vec::new();
    let hasher = Digest::of(b"").hasher();
    let stream = read(
        archive,
        hasher,
        64 << 20,
        64 << 20,
        &CancellationToken::new(),
        |member, content| {
            let mut bytes = Vec::new();
            content.read_to_end(&mut bytes)?;
            members.push((member.clone(), bytes));
            Ok(())
        },
    )?;
    assert_eq!(stream.digest, Digest::of(archive));
    Ok(members)
}

fn file(size: usize) -> Header {
    let mut header = Header::new_gnu();
    header.set_size(size as u64);
    header.set_mode(0o644);
    header.set_uid(1);
    header.set_gid(2);
    header.set_mtime(3);
    header.set_entry_type(EntryType::Regular);
    header
}

#[test]
fn pax_headers_and_binary_xattrs_are_parsed() {
    let mut builder = Builder::new(Vec::new());
    let value = b"\n\n\0=\n12 a=b\n";
    let long = "long/".repeat(40) + "name";
    let extensions: [(&str, &[u8]); 6] = [
        ("SCHILY.xattr.security.capability", value),
        ("comment", b"x"),
        ("gid", b"70000"),
        ("mtime", b"-1.25"),
        ("path", long.as_bytes()),
        ("uid", b"3000000000"),
    ];
    builder.append_data(&mut file(5), "first", &b"first"[..]).unwrap();
    builder.append_pax_extensions(extensions).unwrap();
    builder.append_data(&mut file(6), "second", &b"second"[..]).unwrap();
    builder
        .append_data(&mut file(0), "x/".repeat(100) + "third", &b""[..])
        .unwrap();
    let mut archive = builder.into_inner().unwrap();
    archive.extend_from_slice(b"whatever follows");

    let members = members(&archive).unwrap();
    assert_eq!(members.len(), 3);
    assert_eq!((members[0].0.uid, members[0].0.gid, members[0].0.mtime), (1, 2, (3, 0)));
    let second = &members[1].0;
    assert_eq!(second.path, long.as_bytes());
    assert_eq!(
        (second.uid, second.gid, second.mtime),
        (3_000_000_000, 70_000, (-2, 750_000_000))
    );
    assert_eq!(second.xattrs, [(b"security.capability".to_vec(), value.to_vec())]);
    assert_eq!(members[1].1, b"second");
    assert!(members[2].0.path.ends_with(b"x/third") && members[2].0.xattrs.is_empty());
}

#[test]
fn entry_types_are_recognised() {
    let mut builder = Builder::new(Vec::new());
    for (kind, path) in [
        (EntryType::Directory, "folder/"),
        (EntryType::Symlink, "symlink"),
        (EntryType::Link, "link"),
        (EntryType::Fifo, "fifo"),
        (EntryType::Char, "char"),
        (EntryType::Regular, "old-folder/"),
    ] {
        let mut header = file(0);
        header.set_entry_type(kind);
        header.set_path(path).unwrap();
        if matches!(kind, EntryType::Symlink | EntryType::Link) {
            header.set_link_name("../to").unwrap();
        }
        header.set_device_major(1).unwrap();
        header.set_device_minor(3).unwrap();
        header.set_cksum();
        builder.append(&header, io::empty()).unwrap();
    }
    let kinds: Vec<EntryKind> = members(&builder.into_inner().unwrap())
        .unwrap()
        .into_iter()
        .map(|(member, _)| member.kind)
        .collect();
    let to = b"../to".to_vec();
    assert_eq!(
        kinds,
        [
            EntryKind::Directory,
            EntryKind::Symlink(to.clone()),
            EntryKind::HardLink(to),
            EntryKind::Fifo,
            EntryKind::CharDevice(1, 3),
            EntryKind::Directory
        ]
    );
}

#[test]
fn truncated_and_oversized_archives_are_rejected() {
    let mut builder = Builder::new(Vec::new());
    builder.append_data(&mut file(5000), "file", &[7; 5000][..]).unwrap();
    let archive = builder.into_inner().unwrap();
    let error = members(&archive[..3000]).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "{error}");

    let mut builder = Builder::new(Vec::new());
    let name = "n".repeat(2 << 20);
    builder.append_data(&mut file(0), name, io::empty()).unwrap();
    let error = members(&builder.into_inner().unwrap()).unwrap_err();
    assert!(error.to_string().contains("1 MiB"), "{error}");

    let hasher = || Digest::of(b"").hasher();
    let error = read(
        &archive[..],
        hasher(),
        4096,
        0,
        &CancellationToken::new(),
        |_, _| Ok(()),
    )
    .unwrap_err();
    assert!(error.to_string().contains("unpacks to more"), "{error}");
    let stop = CancellationToken::new();
    stop.cancel();
    assert!(read(&archive[..], hasher(), 1 << 20, 0, &stop, |_, _| Ok(())).is_err());
}

/// Returns a padded entry. Its header is blank but for the name, the type, the size and the `fields` at their offsets.
fn raw(kind: u8, fields: &[(usize, &[u8])], content: &[u8]) -> Vec<u8> {
    let mut header = Header::new_old();
    header.as_mut_bytes().fill(0);
    header.set_size(content.len() as u64);
    header.as_mut_bytes()[0] = b'f';
    header.as_mut_bytes()[TYPE] = kind;
    for (at, bytes) in fields {
        header.as_mut_bytes()[*at..][..bytes.len()].copy_from_slice(bytes);
    }
    header.set_cksum();
    let mut entry = [&header.as_bytes()[..], content].concat();
    entry.resize(entry.len().next_multiple_of(BLOCK_BYTES), 0);
    entry
}

/// Returns a PAX header for records of 6 to 95 bytes, which are separated by spaces.
fn pax(records: &str) -> Vec<u8> {
    let records: Vec<_> = records
        .split(' ')
        .map(|record| format!("{} {record}\n", record.len() + 4))
        .collect();
    raw(b'x', &[], records.concat().as_bytes())
}

#[test]
fn numbers_are_read_as_in_go() {
    let (entry, _) = members(&raw(0, &[], b"")).unwrap().remove(0);
    assert_eq!((entry.uid, entry.gid, entry.mode, entry.mtime), (0, 0, 0, (0, 0)));
    assert_eq!(number::<i64>(b"        ").unwrap(), 0);
    assert_eq!(number::<i64>(b"\0 17 \0").unwrap(), 15);
    assert_eq!(number::<i64>(&[0x80, 1, 0]).unwrap(), 256);
    assert_eq!(number::<i64>(&[0xff; 12]).unwrap(), -1);
    assert!(number::<i64>(b"8").is_err());
}

#[test]
fn entries_end_where_they_do_in_go() {
    for kind in *b"123456" {
        let sized = raw(kind, &[(SIZE.start, b"00000010000"), (LINK.start, b"to")], b"");
        let archive = [sized, pax("size=5"), raw(b'0', &[(SIZE.start, &[0; 12])], b"hello")].concat();
        let unpadded = &archive[..archive.len() - BLOCK_BYTES + 5];
        assert_eq!(members(unpadded).unwrap()[1].1, b"hello");
    }
}

#[test]
fn content_of_links_and_directories_is_skipped() {
    for kind in [0, b'0', b'1', b'2', b'5'] {
        for content in [vec![7_u8; 5], vec![7; 1500], vec![0; 1500]] {
            let first = raw(kind, &[(1, b"/"), (LINK.start, b"to")], &content);
            let found = members(&[first, raw(b'0', &[], b"hello")].concat()).unwrap();
            assert_ne!(found[0].0.kind, EntryKind::File);
            assert_eq!(found[1].1, b"hello");
        }
    }
    let last = raw(b'5', &[(SIZE.start, b"00000010000")], b"");
    assert_eq!(members(&[last.clone(), vec![0; 1024]].concat()).unwrap().len(), 1);
    assert!(members(&[last, vec![7; 1024]].concat()).is_err());
}

#[test]
fn holes_do_not_count_as_bytes_of_the_stream() {
    let archive = raw(b'S', &[(257, b"ustar  "), (483, b"10000")], b"");
    let (digest, stop) = (Digest::of(b""), CancellationToken::new());
    assert!(read(&archive[..], digest.hasher(), 512, 4096, &stop, |_, _| Ok(())).is_ok());
    assert!(read(&archive[..], digest.hasher(), 512, 4095, &stop, |_, _| Ok(())).is_err());
}

#[test]
fn names_are_chosen_as_in_go() {
    let plain = || raw(b'0', &[], b"");
    for (blocks, path) in [
        (vec![pax("path=a"), pax("path=b"), plain()], "b"),
        (vec![raw(b'L', &[], b"long\0\0"), pax("path=a"), plain()], "long"),
        (vec![raw(b'0', &[(257, b"ustar"), (345, b"dir")], b"")], "dir/f"),
        (vec![raw(b'0', &[(257, b"ustar  "), (345, b"dir")], b"")], "dir/f"),
        (vec![raw(b'0', &[(257, b"ustar  "), (345, b"123")], b"")], "f"),
    ] {
        assert_eq!(members(&blocks.concat()).unwrap()[0].0.path, path.as_bytes());
    }
}

#[test]
fn sparse_files_are_expanded_within_the_size_limit() {
    let with = |records: &str, content: &[u8]| [pax(records), raw(b'0', &[], content)].concat();
    let mut mapped = b"1\n1\n2\n".to_vec();
    mapped.resize(BLOCK_BYTES, 0);
    mapped.extend_from_slice(b"ab");
    for archive in [
        raw(b'S', &[(257, b"ustar  "), (386, b"1"), (398, b"2"), (483, b"5")], b"ab"),
        with("GNU.sparse.size=5 GNU.sparse.offset=1 GNU.sparse.numbytes=2", b"ab"),
        with("GNU.sparse.size=5 GNU.sparse.map=1,2", b"ab"),
        with("GNU.sparse.realsize=5 GNU.sparse.major=1 GNU.sparse.minor=0", &mapped),
    ] {
        assert_eq!(members(&archive).unwrap()[0].1, b"\0ab\0\0");
    }
    let error = members(&with("GNU.sparse.size=99999999999 GNU.sparse.map=1,2", b"ab")).unwrap_err();
    assert!(error.to_string().contains("unpacks to more"), "{error}");
    assert!(members(&with("GNU.sparse.size=5 GNU.sparse.map=1,1,0,1", b"ab")).is_err());
}

proptest! {
    #[test]
    fn arbitrary_header_fields_do_not_panic(kind in "[0-7SxgLK]", at in 0..500_usize, field in any::<[u8; 12]>()) {
        let _ = members(&raw(kind.as_bytes()[0], &[(257, b"ustar  "), (at, &field)], b"content"));
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(archive in proptest::collection::vec(any::<u8>(), 0..2048)) {
        let _ = members(&archive);
    }

    #[test]
    fn pax_records_round_trip(
        pairs in proptest::collection::vec(("[a-z.]{1,20}", proptest::collection::vec(any::<u8>(), 0..200)), 0..5),
    ) {
        let mut builder = Builder::new(Vec::new());
        builder.append_pax_extensions(pairs.iter().map(|(key, value)| (key.as_str(), value.as_slice()))).unwrap();
        let written = builder.into_inner().unwrap();
        let records = written.get(BLOCK_BYTES..).unwrap_or_default();
        let expected: Extensions = pairs.into_iter().map(|(key, value)| (key.into_bytes(), value)).collect();
        let read = match expected.is_empty() {
            true => Some(Extensions::new()),
            false => parse_extensions(records),
        };
        prop_assert_eq!(read, Some(expected));
    }
}
