//! The workload of test pods: echo servers, concurrent clients, DNS tools and misbehaving programs. It uses only the
//! standard library, so that it links statically in seconds and needs nothing else in an image.

mod client;
mod dns;
mod journal;
mod load;
mod misbehave;
mod os;
mod serve;
mod stand_in;

use std::process::ExitCode;

const USAGE: &str = "usage: engenho-testserver COMMAND

serve [--http 80] [--echo 7000] [--name TEXT] [--drain-ms 0] [--journal FILE]
                            reply with HOST NAME CLIENT over HTTP, TCP and UDP; GET /healthz/off makes /healthz fail;
                            keep serving for --drain-ms after SIGTERM; GET /append/TEXT syncs a line to the journal, and
                            GET /journal returns its lines; only GET /keep-alive leaves its connection open
ask URL...                  request all URLs concurrently; print URL, `ok` or `failed`, and the reply or reason;
                            URL is http://HOST:PORT/PATH, tcp://HOST:PORT or udp://HOST:PORT[/PAYLOAD]
load URL [--rate 100] [--seconds N]
                            open connections at this rate until --seconds or end of input, then print a summary
names NAME... [--type A] [--at SERVER]
                            resolve A, AAAA, SRV, PTR or TXT records; names without a final dot use the search list
answer ADDRESS:PORT NAME=IP...
                            serve these DNS names over UDP
exit CODE [--after-ms 0]    exit with this code
memory MIB                  allocate this much memory and keep running
forks                       run a fork bomb
logs BYTES_PER_S [--lines N]
                            write numbered lines of 100 bytes
stubborn                    ignore SIGTERM and keep running";

/// Arguments of a command: positional words, and flags with a value.
struct Arguments {
    words: Vec<String>,
    flags: Vec<(String, String)>,
}

impl Arguments {
    fn read(mut all: impl Iterator<Item = String>) -> Result<Self, String> {
        let (mut words, mut flags) = (Vec::new(), Vec::new());
        while let Some(argument) = all.next() {
            match argument.strip_prefix("--") {
                None => words.push(argument),
                Some(flag) => {
                    let value = all.next().ok_or_else(|| format!("--{flag} needs a value"))?;
                    flags.push((flag.to_owned(), value));
                }
            }
        }
        Ok(Self { words, flags })
    }

    fn word(&self, at: usize, what: &str) -> Result<&str, String> {
        self.words
            .get(at)
            .map(String::as_str)
            .ok_or_else(|| format!("{what} is missing"))
    }

    fn flag(&self, name: &str) -> Option<&str> {
        let found = self.flags.iter().find(|(flag, _)| flag == name);
        found.map(|(_, value)| value.as_str())
    }

    fn number(&self, name: &str, otherwise: u64) -> Result<u64, String> {
        self.flag(name).map_or(Ok(otherwise), |text| number(text, name))
    }
}

fn number(text: &str, what: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{what}: {text:?} is not a number"))
}

fn run(command: &str, arguments: &Arguments) -> Result<ExitCode, String> {
    match command {
        "serve" => serve::run(arguments),
        "ask" => Ok(client::run(&arguments.words)),
        "load" => load::run(arguments),
        "names" => dns::run(arguments),
        "answer" => dns::answer(arguments),
        "exit" => misbehave::exit(arguments),
        "memory" => misbehave::memory(arguments),
        "forks" => misbehave::forks(),
        "logs" => misbehave::logs(arguments),
        "stubborn" => misbehave::stubborn(),
        other => Err(format!("unknown command {other:?}\n{USAGE}")),
    }
}

fn main() -> ExitCode {
    let mut all = std::env::args();
    if let Some(done) = all.next().and_then(|program| stand_in::run(&program)) {
        return done.map_or_else(|error| fail(&error.to_string()), |()| ExitCode::SUCCESS);
    }
    let Some(command) = all.next() else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    let done = Arguments::read(all).and_then(|arguments| run(&command, &arguments));
    done.unwrap_or_else(|problem| fail(&problem))
}

fn fail(problem: &str) -> ExitCode {
    eprintln!("{problem}");
    ExitCode::from(2)
}
