//! Tests of the tar reader, with valid and malformed archives.

use proptest::prelude::*;
use tar::Builder;

use super::*;

fn members(archive: &[u8]) -> io::Result<Vec<(TarEntry, Vec<u8>)>> {
    let mut members = Vec::new();
    let hasher = Digest::of(b"").hasher();
    let digest = read(
        archive,
        hasher,
        64 << 20,
        &CancellationToken::new(),
        |member, content| {
            let mut bytes = Vec::new();
            content.read_to_end(&mut bytes)?;
            members.push((member.clone(), bytes));
            Ok(())
        },
    )?;
    assert_eq!(digest, Digest::of(archive));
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
    let error = read(&archive[..], hasher(), 4096, &CancellationToken::new(), |_, _| Ok(())).unwrap_err();
    assert!(error.to_string().contains("unpacks to more"), "{error}");
    let stop = CancellationToken::new();
    stop.cancel();
    assert!(read(&archive[..], hasher(), 1 << 20, &stop, |_, _| Ok(())).is_err());
}

proptest! {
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
