//! Images for the pods of tests, made of this machine's busybox and the test server: no registry, no tools.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, ensure};
pub use engenho_content::testing::{Access as RegistryAccess, Faults, ImageBuilder, TestImage, TestRegistry};

use crate::{MemberProcess, eventually_every, run};

/// How long an image may take to get somewhere.
const TRANSFER: Duration = Duration::from_secs(900);
/// The image of most test pods: it runs the test server, and has busybox.
pub const SERVER: &str = "localhost/tests/server:1";
/// The same with another variable `NAME`, to be rolled out.
pub const SERVER_NEXT: &str = "localhost/tests/server:2";
/// Where the test server is in both.
pub const PROGRAM: &str = "/bin/testserver";
/// Debian's package `busybox-static` has it.
pub const BUSYBOX: &str = "/bin/busybox";

/// What tests import.
#[derive(Debug, Clone)]
pub struct Images {
    /// An archive as of `docker save`, with [`SERVER`].
    pub archive: PathBuf,
    /// An OCI layout, with [`SERVER_NEXT`].
    pub layout: PathBuf,
    /// The test server, which runs on this machine as well.
    pub server: PathBuf,
}

/// Why images cannot be made here, in words for people.
pub fn missing() -> Option<String> {
    match std::fs::read(BUSYBOX) {
        Err(_) => Some(format!("there is no {BUSYBOX}: install busybox-static")),
        Ok(program) => needs_libraries(&program)
            .then(|| format!("{BUSYBOX} needs libraries, which images of tests don't have: install busybox-static")),
    }
}

/// Whether a program names a loader.
fn needs_libraries(program: &[u8]) -> bool {
    let head = &program[..program.len().min(4096)];
    head.windows(9).any(|part| part == b"/ld-linux" || part == b"/ld-musl-")
}

/// Makes them in a folder that may be kept for later runs.
pub fn make(folder: &Path) -> anyhow::Result<Images> {
    std::fs::create_dir_all(folder).with_context(|| format!("making {}", folder.display()))?;
    let server = test_server(folder)?;
    let program = std::fs::read(&server)?;
    let image = |name: &str| -> anyhow::Result<TestImage> {
        let image = ImageBuilder::new()
            .busybox(Path::new(BUSYBOX))
            .with_context(|| format!("an image with {BUSYBOX}"))?;
        let image = image.file(PROGRAM.trim_start_matches('/'), 0o755, &program);
        Ok(image.entrypoint(&[PROGRAM]).cmd(&["serve"]).env("NAME", name).build())
    };
    // Members read both while other runs may write.
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let own = folder.join(format!(
        "{}-{}",
        std::process::id(),
        NEXT.fetch_add(1, Ordering::Relaxed)
    ));
    std::fs::create_dir_all(&own)?;
    let (archive, layout) = (own.join("server.tar"), own.join("layout"));
    image("one")?.write_docker_archive(&archive, &[SERVER])?;
    TestImage::write_layout(&layout, &[(&image("two")?, Some(SERVER_NEXT))])?;
    Ok(Images {
        archive,
        layout,
        server,
    })
}

impl MemberProcess {
    /// `engenho image import`.
    pub async fn import(&self, image: &TestImage, name: &str) -> anyhow::Result<()> {
        let layout = tempfile::tempdir()?;
        TestImage::write_layout(layout.path(), &[(image, Some(name))])?;
        run(
            self.command(&["image", "import", &layout.path().to_string_lossy()]),
            TRANSFER,
        )
        .await?
        .ok()
        .map(drop)
    }

    /// `engenho image pull`; it begins at once.
    pub fn pull(&self, name: &str) -> tokio::task::JoinHandle<anyhow::Result<()>> {
        let command = self.command(&["image", "pull", name]);
        tokio::spawn(async { run(command, TRANSFER).await?.ok().map(drop) })
    }

    /// One figure of `engenho image peers`.
    pub async fn image_figure(&self, name: &str, figure: &str) -> anyhow::Result<u64> {
        let peers: serde_json::Value =
            serde_json::from_str(&self.cli(&["image", "peers", name, "-o", "json"]).await?.ok()?)?;
        peers[figure]
            .as_u64()
            .with_context(|| format!("no {figure} in {peers}"))
    }

    /// Waits until it has got so many bytes from other members since its start.
    pub async fn until_got(&self, name: &str, bytes: u64) -> anyhow::Result<()> {
        eventually_every(
            "an image is on its way",
            TRANSFER / 6,
            Duration::from_millis(250),
            async || {
                let got = self.image_figure(name, "bytesFromPeers").await?;
                ensure!(got >= bytes, "{} has {got} bytes", self.name);
                Ok(())
            },
        )
        .await
    }
}

/// Compiles the test server, unless the same was compiled there before.
pub fn test_server(folder: &Path) -> anyhow::Result<PathBuf> {
    static COMPILING: Mutex<()> = Mutex::new(());
    let _compiling = COMPILING.lock().unwrap_or_else(PoisonError::into_inner);
    // Where this runs, which need not be where it was compiled.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let mut folders = Path::new(&package).ancestors();
    let sources =
        folders.find_map(|folder| Some(folder.join("crates/node/testserver/src")).filter(|path| path.is_dir()));
    let sources =
        sources.with_context(|| format!("no sources of the test server above {}", Path::new(&package).display()))?;
    let mut hasher = blake3::Hasher::new();
    hash(&sources, &mut hasher).with_context(|| format!("reading {}", sources.display()))?;
    let program = folder.join(format!("testserver-{}", &hasher.finalize().to_hex()[..16]));
    if program.exists() {
        return Ok(program);
    }
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let part = folder.join(format!("testserver-{}.part", std::process::id()));
    let output = Command::new(&rustc)
        .args([
            "--edition",
            "2024",
            "-O",
            "-C",
            "target-feature=+crt-static",
            "-C",
            "panic=abort",
        ])
        .args(["-C", "strip=symbols", "-o"])
        .args([&part, &sources.join("main.rs")])
        .output()
        .with_context(|| format!("the test server is compiled with {}", rustc.display()))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "the test server cannot be compiled: {said}");
    std::fs::rename(&part, &program)?;
    Ok(program)
}

fn hash(folder: &Path, hasher: &mut blake3::Hasher) -> std::io::Result<()> {
    let mut paths: Vec<PathBuf> = std::fs::read_dir(folder)?
        .map(|entry| Ok(entry?.path()))
        .collect::<std::io::Result<_>>()?;
    paths.sort();
    for path in paths {
        match path.is_dir() {
            true => hash(&path, hasher)?,
            false => {
                hasher.update(&std::fs::read(&path)?);
            }
        }
    }
    Ok(())
}

impl Images {
    /// Removes what [`make`] made for this caller; the test server stays.
    pub fn remove(&self) -> anyhow::Result<()> {
        let own = self.archive.parent().context("an archive without a folder")?;
        std::fs::remove_dir_all(own).with_context(|| format!("removing {}", own.display()))
    }
}
