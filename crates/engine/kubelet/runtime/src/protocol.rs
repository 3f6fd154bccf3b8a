//! What the runtime and the shim of a pod say to each other: JSON, one message a line, over a Unix socket.
//!
//! A connection carries one request; descriptors travel with it. Its answers follow on the same connection. A shim
//! lives as long as its pod, so newer runtimes talk to older shims: fields and requests are only ever added, and both
//! sides skip what they don't know.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Raised when requests are added, so that a runtime knows what it may ask for.
pub(crate) const VERSION: u32 = 1;

/// Longest message in bytes. Whatever may be long is in files, and messages name them.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 * 1024;

/// Name of the socket in the directory of a pod.
pub(crate) const SOCKET: &str = "shim.sock";

/// The argument of `engenho shim`.
pub(crate) const ZYGOTE: &str = "--from-stdin";

/// What the runtime asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// [`Answer::Pod`], one [`Answer::Running`] for each container that runs, [`Answer::Listed`], and from then on one
    /// [`Answer::Exited`] for each that ends.
    Watch,
    /// Starts a container: [`Answer::Running`] or [`Answer::Failed`].
    Start(Start),
    /// Starts a process in a container, with descriptors for its input, output and errors (with a terminal none: its
    /// other end comes with the answer). [`Answer::Running`] or [`Answer::Failed`], then [`Answer::Exited`].
    Exec {
        container: String,
        /// With the files that describe the process.
        dir: PathBuf,
        terminal: bool,
    },
    /// Signals the process that this connection has started, and those that it has started in its group.
    Kill { signal: i32 },
    /// Copies the streams of a container to the descriptors that come along, in the order input, output, errors.
    /// [`Answer::Done`] when they have ended.
    Attach {
        container: String,
        input: bool,
        output: bool,
        errors: bool,
    },
    /// Tells the terminal of the container that this connection is attached to its size.
    Resize { width: u16, height: u16 },
    /// Signals the first process of a container: [`Answer::Done`], also if it has ended already.
    Signal { container: String, signal: i32 },
    /// Opens the log file anew: [`Answer::Done`].
    Reopen { container: String },
    /// Kills all containers and ends the shim: [`Answer::Done`].
    End,
}

/// A container that is to be started. Its directory has the files `config.json` and `launch`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Start {
    pub(crate) container: String,
    pub(crate) bundle: PathBuf,
    /// Directory for the state of libcontainer.
    pub(crate) state: PathBuf,
    /// The file that tells how the container ended.
    pub(crate) exit: PathBuf,
    /// `None` writes no log.
    pub(crate) log: Option<PathBuf>,
    pub(crate) terminal: bool,
    /// Whether the standard input is open.
    pub(crate) stdin: bool,
    /// Whether it closes with the first client that was attached to it.
    pub(crate) stdin_once: bool,
    /// Directory of the control group to empty when the first process has ended. Without a namespace for processes of
    /// its own, nobody else ends the others.
    pub(crate) leftovers: Option<PathBuf>,
    /// File that counts what the kernel killed for want of memory.
    pub(crate) oom_events: Option<PathBuf>,
    /// It only holds the pod's namespace for processes, and is no reason to stay when the machine goes down.
    #[serde(default)]
    pub(crate) pause: bool,
}

/// What the shim answers. Times are nanoseconds since the epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    /// The version of the shim.
    Pod { version: u32 },
    /// A container, or the process that was asked for, runs.
    Running {
        container: String,
        pid: i32,
        started_at: i64,
    },
    /// All containers that run have been named.
    Listed,
    /// A container, or the process that was asked for, has ended.
    Exited { container: String, exit: Exit },
    /// It could not be started.
    Failed(Failure),
    /// It is done, and there is nothing to say.
    Done,
}

/// Why something could not be started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) message: String,
    /// What a shell would return: 127 if there is no such program, 126 if it cannot be run, 128 for all else.
    pub(crate) code: i32,
}

impl Failure {
    /// A failure that is not about the program.
    pub(crate) fn other(message: impl Into<String>) -> Failure {
        Failure {
            message: message.into(),
            code: 128,
        }
    }
}

/// How a container ended. This is also the content of its file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Exit {
    /// 0 if it never started.
    pub(crate) started_at: i64,
    pub(crate) finished_at: i64,
    /// The exit code, or 128 and the number of the signal.
    pub(crate) code: i32,
    /// The kernel killed a process of the container for want of memory.
    #[serde(default)]
    pub(crate) oom: bool,
    /// What is known beyond that, as a word and as a sentence.
    #[serde(default)]
    pub(crate) reason: String,
    #[serde(default)]
    pub(crate) message: String,
}

/// A message as it goes over the socket.
pub(crate) fn line(message: &impl Serialize) -> Vec<u8> {
    // These types have neither maps with odd keys nor anything else that fails.
    let mut line = serde_json::to_vec(message).unwrap_or_default();
    line.push(b'\n');
    line
}

/// Takes the first whole line out of what was received.
pub(crate) fn take_line(received: &mut Vec<u8>) -> Option<Vec<u8>> {
    let end = received.iter().position(|byte| *byte == b'\n')?;
    let rest = received.split_off(end + 1);
    let mut line = std::mem::replace(received, rest);
    line.pop();
    Some(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_taken_one_by_one() {
        let mut received = line(&Request::Watch);
        received.extend(line(&Request::Kill { signal: 9 }));
        received.extend(b"{\"unfin");
        let first = take_line(&mut received).expect("a line");
        assert_eq!(
            serde_json::from_slice::<Request>(&first).expect("a request"),
            Request::Watch
        );
        let second = take_line(&mut received).expect("a line");
        assert_eq!(
            serde_json::from_slice::<Request>(&second).expect("a request"),
            Request::Kill { signal: 9 }
        );
        assert_eq!(take_line(&mut received), None);
        assert_eq!(received, b"{\"unfin");
    }

    /// What shims of this release have in memory and on disk. These texts never change.
    #[test]
    fn the_format_stays_as_it_is() {
        for text in [
            r#""watch""#,
            r#"{"exec":{"container":"c","dir":"/d","terminal":true}}"#,
            r#"{"attach":{"container":"c","input":true,"output":true,"errors":false}}"#,
            r#"{"signal":{"container":"c","signal":15}}"#,
            r#""end""#,
        ] {
            let request: Request = serde_json::from_str(text).expect(text);
            assert_eq!(serde_json::to_string(&request).expect(text), text);
        }
        let exit = r#"{"started_at":1,"finished_at":2,"code":3}"#;
        assert_eq!(serde_json::from_str::<Exit>(exit).expect("an exit").code, 3);
        let later = r#"{"exited":{"container":"c","exit":{"started_at":1,"finished_at":2,"code":0,"new":[]}}}"#;
        assert!(serde_json::from_str::<Answer>(later).is_ok());
    }
}
