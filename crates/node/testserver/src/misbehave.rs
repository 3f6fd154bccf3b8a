//! Misbehaving workloads: exit with a code, memory hog, fork bomb, log flood, and ignoring SIGTERM.

use std::io::{self, Write};
use std::process::{Command, ExitCode, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use crate::{Arguments, number, os};

const MIB: usize = 1 << 20;
/// Length of a log line, including the newline.
const LINE_BYTES: u64 = 100;
/// Interval between bursts of log lines.
const BURST: Duration = Duration::from_millis(10);

/// Exits with the given code.
pub(crate) fn exit(arguments: &Arguments) -> Result<ExitCode, String> {
    let code = number(arguments.word(0, "the code")?, "the code")?;
    thread::sleep(Duration::from_millis(arguments.number("after-ms", 0)?));
    u8::try_from(code)
        .map(ExitCode::from)
        .map_err(|_| format!("{code} is not an exit code: want 0 to 255"))
}

/// Allocates and touches memory, one MiB at a time.
pub(crate) fn memory(arguments: &Arguments) -> Result<ExitCode, String> {
    let mib = number(arguments.word(0, "the size")?, "MIB")?;
    let mut held = Vec::new();
    for filled in 1..=mib {
        // A non-zero value forces the kernel to back each page.
        held.push(vec![7_u8; MIB]);
        if filled % 16 == 0 {
            println!("{filled} MiB");
        }
    }
    println!("holding {} MiB", held.len());
    stay()
}

/// Spawns copies of itself without limit, and so does each copy.
pub(crate) fn forks() -> Result<ExitCode, String> {
    let own = std::env::current_exe().map_err(|error| error.to_string())?;
    let mut children = Vec::new();
    loop {
        match Command::new(&own).arg("forks").stdout(Stdio::null()).spawn() {
            Ok(child) => children.push(child),
            Err(error) => {
                println!("no further process after {}: {error}", children.len());
                thread::sleep(Duration::from_millis(100));
            }
        }
    }
}

/// Writes numbered lines at a steady rate.
pub(crate) fn logs(arguments: &Arguments) -> Result<ExitCode, String> {
    let rate = number(arguments.word(0, "the rate")?, "BYTES_PER_S")?;
    let last = arguments.number("lines", u64::MAX)?;
    let mut out = io::BufWriter::with_capacity(64 << 10, io::stdout().lock());
    let started = Instant::now();
    let mut written = 0;
    while written < last {
        let due = (started.elapsed().as_micros() * u128::from(rate) / 1_000_000 / u128::from(LINE_BYTES)) as u64;
        while written < due.min(last) {
            written += 1;
            let line = format!("line {written} ");
            writeln!(out, "{line:.<width$}", width = LINE_BYTES as usize - 1).map_err(|error| error.to_string())?;
        }
        out.flush().map_err(|error| error.to_string())?;
        thread::sleep(BURST);
    }
    Ok(ExitCode::SUCCESS)
}

/// Ignores SIGTERM and runs forever.
pub(crate) fn stubborn() -> Result<ExitCode, String> {
    os::ignore_term();
    println!("here to stay");
    stay()
}

fn stay() -> ! {
    loop {
        thread::sleep(Duration::from_secs(3600));
    }
}
