//! What runs in the pods of tests: servers that tell who asks, clients that ask many at once, and programs that
//! misbehave. Only the standard library, so that it can be linked statically in seconds and needs nothing in an image.

mod ask;
mod load;
mod names;
mod os;
mod serve;
mod stand_in;
mod strain;

use std::process::ExitCode;

const USAGE: &str = "usage: engenho-testserver COMMAND

serve [--http 80] [--echo 7000] [--name TEXT] [--drain-ms 0]
                            say HOST NAME CLIENT over HTTP, TCP and UDP; GET /healthz/off makes it unhealthy;
                            go on for so long after SIGTERM
ask WHAT...                 one line each: WHAT, `ok` or `failed`, the answer or the reason; all at once;
                            WHAT is http://HOST:PORT/PATH, tcp://HOST:PORT or udp://HOST:PORT
load WHAT [--rate 100] [--seconds N]
                            new connections at this rate until standard input or the time ends, then what became of them
names NAME... [--type A] [--at SERVER]
                            look names up, A, AAAA, SRV, PTR or TXT; without a dot at its end one is searched for
answer ADDRESS:PORT NAME=IP...
                            serve these names over UDP
exit CODE [--after-ms 0]    end
memory MIB                  fill so much memory and stay
forks                       start processes without end
logs BYTES_PER_S [--lines N]
                            numbered lines of 100 bytes
stubborn                    stay, whatever SIGTERM says";

/// Arguments of a command: words, and flags with a value.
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
    text.parse().map_err(|_| format!("{what}: {text:?} is no number"))
}

fn run(command: &str, arguments: &Arguments) -> Result<ExitCode, String> {
    match command {
        "serve" => serve::run(arguments),
        "ask" => Ok(ask::run(&arguments.words)),
        "load" => load::run(arguments),
        "names" => names::run(arguments),
        "answer" => names::answer(arguments),
        "exit" => strain::exit(arguments),
        "memory" => strain::memory(arguments),
        "forks" => strain::forks(),
        "logs" => strain::logs(arguments),
        "stubborn" => strain::stubborn(),
        other => Err(format!("there is no command {other:?}\n{USAGE}")),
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
