//! `engenho image`: import, pull, listing and removal of container images on this member.

use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use engenho_admin::api::{BlobPeers, ImagePeers, ImageRequest, ImageRow};
use engenho_admin::images::{CheckImageRemoval, FindImagePeers, ListImages};
use engenho_admin::{Client, Target};
use engenho_cli::stream;
use engenho_content::Reference;
use serde_json::json;

use super::image_stream::{self, Spool};
use super::{Invocation, Profile, Run, Scope, block_on, print_json};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, bytes, clean, print, table};

/// Number of digest digits shown in tables.
const ID_DIGITS: usize = 12;
/// Width of the progress bar, in columns.
const BAR_WIDTH: usize = 20;

/// Manage container images on this member
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  \
    engenho image import app.tar\n  \
    engenho image pull docker.io/library/nginx:1.29\n  \
    engenho image list")]
pub enum ImageCommand {
    /// Import images and their signatures from a `docker save` archive or an OCI image layout, or a .wasm, .wat or .tlisp program
    #[command(after_help = "Examples:\n  \
        engenho image import app.tar\n  \
        docker save app:1 | engenho image import -\n  \
        engenho image import app.wasm --tag localhost/app:1\n  \
        engenho image import ./oci-layout tools.tar.zst")]
    Import(ImageImportArgs),
    /// Pull images from other members or from their registry
    #[command(after_help = "Examples:\n  engenho image pull docker.io/library/nginx:1.29")]
    Pull(ImageNameArgs),
    /// List the images on this member
    #[command(
        alias = "ls",
        after_help = "Examples:\n  engenho image list\n  engenho image list -o json"
    )]
    List(OutputFlag),
    /// Remove images from this member, and the other members' copies of those that it imported
    #[command(after_help = "Examples:\n  engenho image rm docker.io/library/nginx:1.29")]
    Rm {
        #[command(flatten)]
        args: ImageNameArgs,
        /// Remove even the last copy of an image that a workload names
        #[arg(long)]
        force: bool,
    },
    /// Show which members have each blob of an image, and this member's transfer statistics
    #[command(after_help = "Examples:\n  engenho image peers nginx:1.29\n  engenho image peers nginx:1.29 -o json")]
    Peers(ImagePeersArgs),
}

impl Run for ImageCommand {
    fn profile(&self) -> Profile {
        let member = Profile::new(Scope::Member).reaches_dev();
        let list_hint = "run `engenho image list` to see this member's images";
        match self {
            Self::Import(_) => {
                member.hint("pass a `docker save` archive or an OCI image layout that the member can read")
            }
            Self::Pull(_) => {
                member.hint("check the image reference, and the registry's CA and credentials in --registries")
            }
            Self::List(_) => member.hint("see the member's log for errors of the image store").wide(),
            Self::Rm { .. } => member.hint(list_hint),
            Self::Peers(_) => Profile::new(Scope::Cluster).hint(list_hint).wide(),
        }
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(image(self, &cx.target))
    }
}

/// Arguments of `image peers`.
#[derive(Debug, Args)]
pub struct ImagePeersArgs {
    /// Reference of an image that at least one member has
    #[arg(value_name = "REF")]
    pub name: String,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `image import`.
#[derive(Debug, Args)]
pub struct ImageImportArgs {
    /// Image archives, pipes or OCI layout directories, or `-` for standard input
    #[arg(value_name = "FILE|DIR", required = true)]
    pub paths: Vec<PathBuf>,

    /// Name to give the image, for a layout without one, such as that of `cosign save`
    #[arg(long, value_name = "REF")]
    pub tag: Option<engenho_content::Reference>,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Arguments of `image pull` and `image rm`.
#[derive(Debug, Args)]
pub struct ImageNameArgs {
    /// Names of images, or IDs of images that this member has
    #[arg(value_name = "REF", required = true)]
    pub names: Vec<String>,
    #[command(flatten)]
    pub output: OutputFlag,
}

/// Runs a subcommand of `image`.
async fn image(command: ImageCommand, target: &Target) -> Result<(), CommandError> {
    let client = Client::open(target).await?;
    match command {
        ImageCommand::List(output) => list(&client.call(&ListImages).await?, output),
        ImageCommand::Import(args) => import(&client, args, target).await,
        ImageCommand::Peers(args) => match client.call(&FindImagePeers(args.name.clone())).await? {
            found if found.blobs.is_empty() => Err(CommandError::failed(
                format!("no member has the image {}", args.name),
                "run `engenho image pull` or `engenho image import` on one",
            )),
            found => peers(&found, args.output),
        },
        ImageCommand::Pull(args) => run_requests(&client, named(args.names, ImageRequest::Pull), args.output).await,
        ImageCommand::Rm { args, force } => {
            if !force {
                check_removals(&client, &args.names).await?;
            }
            run_requests(&client, named(args.names, ImageRequest::Remove), args.output).await
        }
    }
}

/// Fails if one of the images is the last copy of one that a workload names.
async fn check_removals(client: &Client, names: &[String]) -> Result<(), CommandError> {
    for name in names {
        client.call(&CheckImageRemoval(name.clone())).await?;
    }
    Ok(())
}

/// Imports files, directories and streams in order, after a check that all of them exist.
async fn import(client: &Client, args: ImageImportArgs, target: &Target) -> Result<(), CommandError> {
    if args.tag.is_some() && args.paths.len() > 1 {
        return Err(CommandError::usage(
            "--tag names one image",
            "import one path at a time",
        ));
    }
    if args.paths.iter().filter(|path| stream::is_stdin(path)).count() > 1 {
        return Err(CommandError::usage(
            "standard input can be read only once",
            "pass `-` once; one archive can have several images",
        ));
    }
    let files: Result<Vec<_>, _> = args.paths.iter().map(PathBuf::as_path).map(member_path).collect();
    let mut images = Vec::new();
    for (source, file) in args.paths.iter().zip(files?) {
        let (path, mut spool) = match (file, target) {
            (Some(path), _) => (path, None),
            (None, Target::Member(data_dir)) => {
                let spool = Spool::fill(source, data_dir, args.tag.is_some())?;
                (spool.path().to_owned(), Some(spool))
            }
            (None, Target::Cluster(_)) => {
                return Err(CommandError::usage(
                    "an image cannot be imported through a kubeconfig",
                    "run the command on a member",
                ));
            }
        };
        let (what, copy) = (
            image_stream::describe(source),
            spool.is_some().then(|| path.display().to_string()),
        );
        let request = match &args.tag {
            Some(name) => ImageRequest::ImportAs(path, name.to_string()),
            None => ImageRequest::Import(path),
        };
        // The member reports a size only after it has opened the file.
        let imported = perform(client, what.clone(), &request, &mut || drop(spool.take())).await;
        let names = imported.map_err(|mut error| {
            if let Some(copy) = &copy {
                error.message = error.message.replace(copy, &what);
                return error.or_hint("check that the command in front of the pipe writes one whole archive");
            }
            error
        })?;
        show(names, &mut images, &args.output)?;
    }
    engenho_cli::output::note(
        "note: keep the archive; another member keeps a second copy if it can, and so do recovery points, but not snapshots",
    );
    finish(&images, &args.output)
}

/// Returns the path at which the member can read a file or directory, or `None` for a stream.
fn member_path(path: &Path) -> Result<Option<PathBuf>, CommandError> {
    if stream::is_stdin(path) {
        return Ok(None);
    }
    let found = path.metadata().map_err(|error| {
        let text = path.display().to_string();
        let hint = match text.contains(':') && text.parse::<Reference>().is_ok() {
            true => format!("to import an image of Docker, run `docker save {text} | engenho image import -`"),
            false => {
                "pass the path of a `docker save` archive or an OCI image layout, or pipe an archive to `-`".to_owned()
            }
        };
        CommandError::failed(format!("failed to read {text}: {error}"), hint).caused_by(&error)
    })?;
    // The member has another working directory and other file descriptors. An open file can have lost its name.
    Ok(path.canonicalize().ok().filter(|_| found.is_file() || found.is_dir()))
}

fn named(names: Vec<String>, request: fn(String) -> ImageRequest) -> Vec<(String, ImageRequest)> {
    names.into_iter().map(|name| (name.clone(), request(name))).collect()
}

/// Sends the requests in order, and prints the names of the affected images.
async fn run_requests(
    client: &Client,
    requests: Vec<(String, ImageRequest)>,
    output: OutputFlag,
) -> Result<(), CommandError> {
    let mut images = Vec::new();
    for (what, request) in requests {
        show(with_progress(client, what, &request).await?, &mut images, &output)?;
    }
    finish(&images, &output)
}

/// Adds names to `images`, and prints them unless the output is JSON.
fn show(names: Vec<String>, images: &mut Vec<String>, output: &OutputFlag) -> Result<(), CommandError> {
    if output.output != Output::Json {
        names.iter().try_for_each(|name| print(&clean(name)))?;
    }
    images.extend(names);
    Ok(())
}

fn finish(images: &[String], output: &OutputFlag) -> Result<(), CommandError> {
    match output.output {
        Output::Json => print_json(&json!({ "images": images })),
        _ => Ok(()),
    }
}

pub(super) async fn with_progress(
    client: &Client,
    what: String,
    request: &ImageRequest,
) -> Result<Vec<String>, CommandError> {
    perform(client, what, request, &mut || {}).await
}

/// Sends a request and shows its progress. Calls `on_size` whenever the member reports a size.
async fn perform(
    client: &Client,
    what: String,
    request: &ImageRequest,
    on_size: &mut dyn FnMut(),
) -> Result<Vec<String>, CommandError> {
    let mut line = ProgressBar::new(what);
    let mut warnings = Vec::new();
    let done = client
        .image_work(
            request,
            &mut |bytes, bytes_done| {
                if bytes > 0 {
                    on_size();
                }
                line.show(bytes, bytes_done);
            },
            &mut warnings,
        )
        .await;
    line.end();
    for warning in warnings {
        engenho_cli::output::note(&format!("warning: {}", clean(&warning)));
    }
    Ok(done?)
}

/// A transfer's progress bar, shown only on a terminal.
struct ProgressBar {
    what: String,
    is_shown: bool,
}

impl ProgressBar {
    fn new(what: String) -> Self {
        Self {
            what: clean(&what),
            is_shown: false,
        }
    }

    fn show(&mut self, whole: u64, done: u64) {
        if whole == 0 || !std::io::stderr().is_terminal() {
            return;
        }
        self.is_shown = true;
        let percent = done.min(whole).saturating_mul(100) / whole;
        let bar = "=".repeat(percent as usize * BAR_WIDTH / 100);
        let text = format!(
            "\r\x1b[K[{bar:<BAR_WIDTH$}] {percent:>3} % of {}  {}",
            bytes(whole),
            crate::output::clean(&self.what)
        );
        // Standard error may be closed.
        let _ = std::io::stderr().write_all(text.as_bytes());
    }

    fn end(&mut self) {
        if self.is_shown {
            let _ = std::io::stderr().write_all(b"\r\x1b[K");
        }
    }
}

fn list(images: &[ImageRow], output: OutputFlag) -> Result<(), CommandError> {
    if output.output == Output::Json {
        return print_json(&json!({ "images": images }));
    }
    let row = |image: &ImageRow, name: &str| vec![clean(name), digits(&image.id, output.output), bytes(image.bytes)];
    let rows = images.iter().flat_map(|image| {
        let names = if image.tags.is_empty() {
            &image.digests
        } else {
            &image.tags
        };
        match names.as_slice() {
            [] => vec![row(image, "-")],
            names => names.iter().map(|name| row(image, name)).collect(),
        }
    });
    print(&table(&["IMAGE", "ID", "SIZE"], rows.collect()))
}

/// Formats a digest for a table.
fn digits(digest: &str, output: Output) -> String {
    let digits = digest.rsplit(':').next().unwrap_or_default();
    clean(
        digits
            .get(..ID_DIGITS)
            .filter(|_| output != Output::Wide)
            .unwrap_or(digits),
    )
}

fn peers(peers: &ImagePeers, output: OutputFlag) -> Result<(), CommandError> {
    if output.output == Output::Json {
        return print_json(&json!(peers));
    }
    let row = |blob: &BlobPeers| {
        let member = |(name, has): (&String, &u64)| {
            if *has < blob.bytes {
                format!("{name} ({})", bytes(*has))
            } else {
                name.clone()
            }
        };
        let members: Vec<String> = blob.members.iter().map(member).collect();
        vec![
            digits(&blob.digest, output.output),
            bytes(blob.bytes),
            clean(&members.join(", ")),
        ]
    };
    print(&table(
        &["BLOB", "SIZE", "MEMBERS"],
        peers.blobs.iter().map(row).collect(),
    ))?;
    print(&format!(
        "\nSince startup: {} pulled from members, {} pulled from registries, {} already present, {} sent.",
        bytes(peers.bytes_from_peers),
        bytes(peers.bytes_from_registries),
        bytes(peers.bytes_local),
        bytes(peers.bytes_sent)
    ))?;
    if peers.verification_failures > 0 {
        print(&format!(
            "Failed verifications: {}. Distrusted members: [{}].",
            peers.verification_failures,
            clean(&peers.distrusted.join(", "))
        ))?;
    }
    Ok(())
}
