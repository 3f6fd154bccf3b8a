//! Container images for test pods, built from the host's busybox and the test server, without a registry or build
//! tools.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, ensure};
pub use engenho_content::testing::{Access as RegistryAccess, Faults, ImageBuilder, TestImage, TestRegistry};

use crate::{MemberProcess, eventually_every, run};

/// Timeout of an image import or pull.
const TRANSFER: Duration = Duration::from_secs(900);
/// The image of most test pods. It runs the test server and contains busybox.
pub const SERVER: &str = "localhost/tests/server:1";
/// Like [`SERVER`] with another `NAME` environment variable, for rollout tests.
pub const SERVER_NEXT: &str = "localhost/tests/server:2";
/// Path of the test server in both images.
pub const PROGRAM: &str = "/bin/testserver";
/// Path of a static busybox, from Debian's `busybox-static` package.
pub const BUSYBOX: &str = "/bin/busybox";

/// The image files that tests import.
#[derive(Debug, Clone)]
pub struct Images {
    /// A `docker save` archive with [`SERVER`].
    pub archive: PathBuf,
    /// An OCI layout, with [`SERVER_NEXT`].
    pub layout: PathBuf,
    /// The test server binary, which also runs on the host.
    pub server: PathBuf,
}

/// Returns the reason to skip a test if the images cannot be built on this host.
pub fn missing() -> Option<String> {
    match std::fs::read(BUSYBOX) {
        Err(_) => Some(format!("{BUSYBOX} not found: install busybox-static")),
        Ok(program) => is_dynamically_linked(&program).then(|| {
            format!("{BUSYBOX} is dynamically linked, and test images have no libraries: install busybox-static")
        }),
    }
}

/// Returns true if an executable names a dynamic loader.
fn is_dynamically_linked(program: &[u8]) -> bool {
    let head = &program[..program.len().min(4096)];
    head.windows(9).any(|part| part == b"/ld-linux" || part == b"/ld-musl-")
}

/// Builds the images in `folder`, which caches the test server for later runs.
pub fn make(folder: &Path) -> anyhow::Result<Images> {
    std::fs::create_dir_all(folder).with_context(|| format!("failed to create {}", folder.display()))?;
    let server = test_server(folder)?;
    let program = std::fs::read(&server)?;
    let image = |name: &str| -> anyhow::Result<TestImage> {
        let image = ImageBuilder::new()
            .busybox(Path::new(BUSYBOX))
            .with_context(|| format!("failed to add {BUSYBOX} to an image"))?;
        let image = image.file(PROGRAM.trim_start_matches('/'), 0o755, &program);
        Ok(image.entrypoint(&[PROGRAM]).cmd(&["serve"]).env("NAME", name).build())
    };
    // Use a unique directory, because members read the images while other runs may write theirs.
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
    /// Runs `engenho image import`.
    pub async fn import(&self, image: &TestImage, name: &str) -> anyhow::Result<()> {
        let layout = tempfile::tempdir()?;
        TestImage::write_layout(layout.path(), &[(image, Some(name))])?;
        self.import_path(layout.path()).await
    }

    /// Runs `engenho image import` with an archive or a layout.
    pub async fn import_path(&self, path: &Path) -> anyhow::Result<()> {
        let command = self.command(&["image", "import", &path.to_string_lossy()]);
        run(command, TRANSFER).await?.ok().map(drop)
    }

    /// Starts `engenho image pull` in the background.
    pub fn pull(&self, name: &str) -> tokio::task::JoinHandle<anyhow::Result<()>> {
        let command = self.command(&["image", "pull", name]);
        tokio::spawn(async { run(command, TRANSFER).await?.ok().map(drop) })
    }

    /// Returns one counter from `engenho image peers`.
    pub async fn image_stat(&self, name: &str, field: &str) -> anyhow::Result<u64> {
        let peers: serde_json::Value =
            serde_json::from_str(&self.cli(&["image", "peers", name, "-o", "json"]).await?.ok()?)?;
        peers[field].as_u64().with_context(|| format!("no {field} in {peers}"))
    }

    /// Waits until the member has received `bytes` from peers since it started.
    pub async fn wait_for_peer_bytes(&self, name: &str, bytes: u64) -> anyhow::Result<()> {
        eventually_every(
            "the image transfer makes progress",
            TRANSFER / 6,
            Duration::from_millis(250),
            async || {
                let got = self.image_stat(name, "bytesFromPeers").await?;
                ensure!(got >= bytes, "{} has {got} bytes", self.name);
                Ok(())
            },
        )
        .await
    }
}

/// Compiles the test server, unless `folder` already has a build of the same sources.
pub fn test_server(folder: &Path) -> anyhow::Result<PathBuf> {
    static COMPILING: Mutex<()> = Mutex::new(());
    let _compiling = COMPILING.lock().unwrap_or_else(PoisonError::into_inner);
    // Prefer the run-time location, which may differ from the one at compile time.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let mut folders = Path::new(&package).ancestors();
    let sources =
        folders.find_map(|folder| Some(folder.join("crates/node/testserver/src")).filter(|path| path.is_dir()));
    let sources = sources.with_context(|| {
        format!(
            "failed to find the test server's sources above {}",
            Path::new(&package).display()
        )
    })?;
    let mut hasher = blake3::Hasher::new();
    hash(&sources, &mut hasher).with_context(|| format!("failed to read {}", sources.display()))?;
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
        .with_context(|| format!("failed to run {} to compile the test server", rustc.display()))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "failed to compile the test server: {stderr}");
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
    /// Removes the images that [`make`] built for this caller, and keeps the test server.
    pub fn remove(&self) -> anyhow::Result<()> {
        let own = self.archive.parent().context("the archive has no parent directory")?;
        std::fs::remove_dir_all(own).with_context(|| format!("failed to remove {}", own.display()))
    }
}
