//! Guest programs: WebAssembly or Lisp that an engine in this binary runs in the container's process, in place of `execve`.
//!
//! The engines are optional and slow to build, so no library depends on them. The binary [registers](register) them.

pub(crate) mod cache;
pub(crate) mod spec;

use std::fs::File;
use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use foundation::input;

const PROGRAM_BYTES_MAX: u64 = 512 << 20;

static ENGINES: OnceLock<&'static [Engine]> = OnceLock::new();

/// The implementation of a runtime handler.
pub struct Engine {
    /// The handler's name.
    pub handler: &'static str,
    /// The file name extensions of its programs. Other commands in its pods are native.
    pub extensions: &'static [&'static str],
    /// Compiles a program to native code, which counts fuel if the flag is set.
    pub compile: Option<fn(&[u8], bool) -> Result<Vec<u8>, String>>,
    /// Runs a program, and returns its exit code or the reason of its failure. The process then exits.
    pub run: fn(Program) -> Result<i32, String>,
}

/// A program in a container that is fully set up.
pub struct Program {
    /// The program's path, followed by its arguments.
    pub args: Vec<String>,
    /// The environment.
    pub env: Vec<(String, String)>,
    /// The output of [`Engine::compile`] on this node, on a read-only mount.
    pub compiled: Option<&'static str>,
    /// The container's memory limit.
    pub memory_bytes: Option<u64>,
    /// The instructions or steps for one run or request.
    pub fuel: Option<u64>,
    /// The time for one run or request.
    pub wall_clock: Option<Duration>,
    /// The deepest nesting of calls.
    pub depth: Option<u64>,
}

impl Program {
    /// Reads the program's file.
    pub fn read(&self) -> io::Result<Vec<u8>> {
        read_program(File::open(&self.args[0])?)
    }
}

fn read_program(mut file: File) -> io::Result<Vec<u8>> {
    check_size(&file.metadata()?)?;
    input::read_from(&mut file, PROGRAM_BYTES_MAX)
}

fn check_size(file: &std::fs::Metadata) -> io::Result<()> {
    match file.is_file() && file.len() <= PROGRAM_BYTES_MAX {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "a program must be a regular file of at most {} MiB",
            PROGRAM_BYTES_MAX >> 20
        ))),
    }
}

/// Makes these engines available. Call it at the start of `main`; only the first call counts.
pub fn register(engines: &'static [Engine]) {
    ENGINES.get_or_init(|| engines);
}

/// Returns the names of the registered handlers.
pub fn handlers() -> impl Iterator<Item = &'static str> {
    ENGINES
        .get()
        .copied()
        .unwrap_or_default()
        .iter()
        .map(|engine| engine.handler)
}

pub(crate) fn engine(handler: &str) -> Option<&'static Engine> {
    ENGINES.get()?.iter().find(|engine| engine.handler == handler)
}

impl Engine {
    pub(crate) fn runs(&self, command: &str) -> bool {
        command
            .rsplit_once('.')
            .is_some_and(|(_, extension)| self.extensions.contains(&extension))
    }
}
