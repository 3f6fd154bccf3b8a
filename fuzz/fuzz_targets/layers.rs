//! Fuzzes image layer unpacking. A layer is either unpacked or rejected, and nothing is written outside the store.
#![no_main]

use engenho_content::testing::{ImageBuilder, TestImage};
use engenho_content::{Images, ImagesOptions};
use libfuzzer_sys::fuzz_target;

const BLOCK_BYTES: usize = 512;

/// A tar entry: type, name, link target, content, and header bytes to overwrite.
type TarEntry<'a> = (u8, &'a [u8], &'a [u8], &'a [u8], Vec<(u16, u8)>);

/// Builds a tar archive with valid header checksums, which the fuzzer would not find by itself.
fn archive(entries: &[TarEntry]) -> Vec<u8> {
    let mut out = Vec::new();
    for (kind, name, target, content, changes) in entries {
        let mut header = [0; BLOCK_BYTES];
        let numbers = format!("0000755\x000000000\x000000000\0{:011o}\x0000000000000\0", content.len());
        for (at, field) in [
            (0, *name),
            (100, numbers.as_bytes()),
            (156, &[*kind]),
            (157, target),
            (257, b"ustar  "),
        ] {
            let field = &field[..field.len().min(100)];
            header[at..][..field.len()].copy_from_slice(field);
        }
        for (at, byte) in changes {
            header[usize::from(*at) % BLOCK_BYTES] = *byte;
        }
        header[148..156].fill(b' ');
        let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
        header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
        out.extend(header.iter().chain(*content));
        out.resize(out.len().next_multiple_of(BLOCK_BYTES), 0);
    }
    out.extend([0; 2 * BLOCK_BYTES]);
    out
}

fuzz_target!(|entries: Vec<TarEntry<'_>>| {
    let dir = tempfile::tempdir().unwrap();
    let (store, layout) = (dir.path().join("store"), dir.path().join("layout"));
    let below = ImageBuilder::new()
        .folder("d", 0o755)
        .symlink("l", dir.path().to_str().unwrap());
    TestImage::write_layout(&layout, &[(&below.layer().raw_layer(archive(&entries)).build(), None)]).unwrap();
    let images = Images::open(ImagesOptions {
        layer_bytes_max: 8 << 20,
        reserve_bytes: 0,
        ..ImagesOptions::new(store)
    })
    .unwrap();
    let imported = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap()
        .block_on(images.import(&layout));
    assert_eq!(images.list().len(), usize::from(imported.is_ok()));
    assert_eq!(dir.path().read_dir().unwrap().count(), 2);
});
