//! Test images built from the host's busybox, so that tests need no registry.

use std::io;
use std::path::Path;
use std::process::Command;

use data_encoding::HEXLOWER;
use serde_json::json;
use sha2::{Digest, Sha256};

/// Name and UID of the image's non-root user.
pub const USER: (&str, i64) = ("app", 1000);
/// A supplementary group of [`USER`] in the image.
pub const USER_GROUP: i64 = 2000;

/// Returns a `docker save` archive with a static busybox, all of its applets and a few users. `command` is the image's
/// default command. Fails if `busybox` is missing or dynamically linked.
pub fn archive(busybox: &Path, reference: &str, command: &[&str]) -> io::Result<Vec<u8>> {
    pack(layer(busybox)?.into_inner()?, reference, json!({ "Cmd": command }))
}

/// Returns [`archive`]'s image with a `VOLUME /data`, `/capable/grep` with `cap_net_bind_service=ep`, and on x86-64 the
/// 32-bit program `/exit-7`.
pub fn archive_with_extras(busybox: &Path, reference: &str) -> io::Result<Vec<u8>> {
    let mut layer = layer(busybox)?;
    let mut data = header();
    data.set_entry_type(tar::EntryType::Directory);
    data.set_mode(0o750);
    data.set_uid(USER.1.unsigned_abs());
    data.set_size(0);
    layer.append_data(&mut data, "data", io::empty())?;
    file(&mut layer, "data/seed", 0o640, b"seed")?;
    let capability = [0x0200_0001_u32, 1 << 10, 0, 0, 0].map(u32::to_le_bytes).concat();
    layer.append_pax_extensions([("SCHILY.xattr.security.capability", &capability[..])])?;
    file(&mut layer, "capable/grep", 0o755, &std::fs::read(busybox)?)?;
    if cfg!(target_arch = "x86_64") {
        file(&mut layer, "exit-7", 0o755, &i386_program())?;
    }
    pack(
        layer.into_inner()?,
        reference,
        json!({ "Volumes": { "/data": {}, "/new": {} } }),
    )
}

/// Returns an ELF file for 32-bit x86 that calls `exit(7)`.
fn i386_program() -> Vec<u8> {
    const BASE: u32 = 0x0804_8000;
    let code = [0xb8, 1, 0, 0, 0, 0xbb, 7, 0, 0, 0, 0xcd, 0x80];
    let header = [
        0x464c_457f,
        0x0001_0101,
        0,
        0,
        0x0003_0002,
        1,
        BASE + 84,
        52,
        0,
        0,
        0x0020_0034,
        1,
        0,
    ];
    let segment = [1, 0, BASE, BASE, 96, 96, 5, 0x1000];
    let words = header.into_iter().chain(segment);
    words.flat_map(u32::to_le_bytes).chain(code).collect()
}

fn pack(layer: Vec<u8>, reference: &str, mut config: serde_json::Value) -> io::Result<Vec<u8>> {
    config["Env"] = json!(["PATH=/bin"]);
    config["Labels"] = json!({ "reference": reference });
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let config = json!({
        "architecture": architecture,
        "os": "linux",
        "config": config,
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(&layer)))] },
    });
    let manifest = json!([{ "Config": "config.json", "RepoTags": [reference], "Layers": ["layer.tar"] }]);
    let mut archive = tar::Builder::new(Vec::new());
    file(&mut archive, "layer.tar", 0o644, &layer)?;
    file(&mut archive, "config.json", 0o644, config.to_string().as_bytes())?;
    file(&mut archive, "manifest.json", 0o644, manifest.to_string().as_bytes())?;
    archive.into_inner()
}

fn layer(busybox: &Path) -> io::Result<tar::Builder<Vec<u8>>> {
    let mut layer = tar::Builder::new(Vec::new());
    for directory in ["bin", "dev", "etc", "proc", "root", "sys", "tmp"] {
        let mut header = header();
        header.set_entry_type(tar::EntryType::Directory);
        header.set_mode(if directory == "tmp" { 0o1777 } else { 0o755 });
        header.set_size(0);
        layer.append_data(&mut header, directory, io::empty())?;
    }
    let program = std::fs::read(busybox)?;
    if needs_loader(&program) {
        return Err(io::Error::other(format!(
            "{} is not linked statically",
            busybox.display()
        )));
    }
    file(&mut layer, "bin/busybox", 0o755, &program)?;
    let applets = Command::new(busybox).arg("--list").output()?;
    for applet in String::from_utf8_lossy(&applets.stdout)
        .lines()
        .filter(|applet| *applet != "busybox")
    {
        let mut header = header();
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_mode(0o777);
        header.set_size(0);
        layer.append_link(&mut header, format!("bin/{applet}"), "busybox")?;
    }
    let (name, number) = USER;
    let users = format!("root:x:0:0:root:/root:/bin/sh\n{name}:x:{number}:{number}::/tmp:/bin/sh\n");
    file(&mut layer, "etc/passwd", 0o644, users.as_bytes())?;
    let groups = format!("root:x:0:\n{name}:x:{number}:\nmore:x:{USER_GROUP}:{name}\n");
    file(&mut layer, "etc/group", 0o644, groups.as_bytes())?;
    Ok(layer)
}

/// Returns whether a 64-bit ELF file is dynamically linked, that is, has a PT_INTERP program header.
fn needs_loader(program: &[u8]) -> bool {
    let number = |at: usize, bytes: usize| {
        let bytes = program.get(at..at + bytes).unwrap_or_default();
        bytes
            .iter()
            .rev()
            .fold(0, |number, byte| number << 8 | usize::from(*byte))
    };
    let (table, size, count) = (number(32, 8), number(54, 2), number(56, 2));
    (0..count).any(|header| number(table + header * size, 4) == 3)
}

fn file(archive: &mut tar::Builder<Vec<u8>>, path: &str, mode: u32, content: &[u8]) -> io::Result<()> {
    let mut header = header();
    header.set_mode(mode);
    header.set_size(content.len() as u64);
    archive.append_data(&mut header, path, content)
}

/// Returns a tar header owned by root.
fn header() -> tar::Header {
    let mut header = tar::Header::new_ustar();
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}
