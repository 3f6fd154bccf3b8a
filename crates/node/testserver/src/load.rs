//! The `load` command: an open-loop load, in which each request starts on schedule even if earlier ones are pending.

use std::collections::BTreeMap;
use std::io::Read;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::Arguments;
use crate::client::Target;

/// Maximum number of concurrent requests.
const CLIENTS: usize = 64;
/// Timeout of one request.
const DEADLINE: Duration = Duration::from_secs(3);

/// Results of the requests.
#[derive(Default)]
struct Summary {
    answered: u64,
    slowest: Duration,
    failures: BTreeMap<String, u64>,
}

/// Sends requests until `--seconds` have passed or standard input ends. Then prints `answered`, `failed`, `slowest-ms`,
/// `late-ms` and the failure reasons.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode, String> {
    let question = Target::read(arguments.word(0, "the URL")?)?;
    let rate = arguments.number("rate", 100)?.clamp(1, 100_000);
    let seconds = arguments.number("seconds", 0)?;
    // Resolve the name once, as most clients do.
    let address = question.address()?;
    let (next, stop, late_ms) = (AtomicU64::new(0), AtomicBool::new(false), AtomicU64::new(0));
    let summary = Mutex::new(Summary::default());
    let started = Instant::now();
    let client = || {
        while !stop.load(Ordering::Relaxed) {
            let due = Duration::from_nanos(next.fetch_add(1, Ordering::Relaxed) * 1_000_000_000 / rate);
            let now = started.elapsed();
            thread::sleep(due.saturating_sub(now));
            late_ms.fetch_max(now.saturating_sub(due).as_millis() as u64, Ordering::Relaxed);
            let asked = Instant::now();
            let answer = question.ask(address, DEADLINE);
            let mut summary = summary.lock().unwrap_or_else(PoisonError::into_inner);
            match answer {
                Ok(_) => summary.answered += 1,
                Err(reason) => *summary.failures.entry(reason).or_default() += 1,
            }
            summary.slowest = summary.slowest.max(asked.elapsed());
        }
    };
    thread::scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(client);
        }
        match seconds {
            0 => {
                // A read error also ends the input.
                let _ = std::io::stdin().read_to_end(&mut Vec::new());
            }
            seconds => thread::sleep(Duration::from_secs(seconds)),
        }
        stop.store(true, Ordering::Relaxed);
    });
    let summary = summary.into_inner().unwrap_or_else(PoisonError::into_inner);
    println!("answered {}", summary.answered);
    println!("failed {}", summary.failures.values().sum::<u64>());
    println!("slowest-ms {}", summary.slowest.as_millis());
    println!("late-ms {}", late_ms.load(Ordering::Relaxed));
    for (reason, count) in &summary.failures {
        println!("{count} times: {reason}");
    }
    Ok(ExitCode::SUCCESS)
}
