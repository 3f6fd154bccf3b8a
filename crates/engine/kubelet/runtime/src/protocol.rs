//! Shim protocol: newline-delimited JSON over a Unix socket between the runtime and a pod's shim.
//!
//! A connection carries one request, with any file descriptors, followed by its responses. A shim lives as long as its
//! pod, so a newer runtime must work with older shims: fields and requests are only ever added, and both sides ignore
//! unknown ones.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Protocol version. Incremented when a request is added, so that a runtime can detect what a shim supports.
pub(crate) const VERSION: u32 = 1;

/// Maximum message size in bytes. Large data goes in files, which messages refer to by path.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 * 1024;

/// Name of the shim's socket in the sandbox directory.
pub(crate) const SOCKET: &str = "shim.sock";

/// Name of the link to the shim's `/proc` directory, beside its socket. Shims of 0.4.0 have none.
pub(crate) const PROC_LINK: &str = "proc";

/// Argument that starts `engenho shim` as the zygote.
pub(crate) const ZYGOTE: &str = "--from-stdin";

/// A request from the runtime to a shim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Subscribes to container state: [`Response::Pod`], one [`Response::Running`] per running container,
    /// [`Response::Listed`], and then an [`Response::Exited`] for each exit.
    Watch,
    /// Starts a container: [`Response::Running`] or [`Response::Failed`].
    Start(Start),
    /// Execs a process in a container. The request carries descriptors for stdin, stdout and stderr, or none with a
    /// terminal, whose master comes with the response. Responses: [`Response::Running`] or [`Response::Failed`], then
    /// [`Response::Exited`].
    Exec {
        container: String,
        /// Directory with `process.json` and `launch`.
        dir: PathBuf,
        terminal: bool,
    },
    /// Signals the process group of the process that this connection started.
    Kill { signal: i32 },
    /// Attaches the passed descriptors to a container's streams, in the order stdin, stdout, stderr. [`Response::Done`]
    /// follows when the streams close.
    Attach {
        container: String,
        input: bool,
        output: bool,
        errors: bool,
    },
    /// Resizes the terminal of the container that this connection is attached to.
    Resize { width: u16, height: u16 },
    /// Signals a container's init process: [`Response::Done`], even if the process has already exited.
    Signal { container: String, signal: i32 },
    /// Reopens the log file: [`Response::Done`].
    Reopen { container: String },
    /// Kills all containers and exits the shim: [`Response::Done`].
    End,
}

/// Parameters for starting a container. `bundle` is the OCI bundle directory, with `config.json` and `launch`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Start {
    pub(crate) container: String,
    pub(crate) bundle: PathBuf,
    /// libcontainer's state directory.
    pub(crate) state: PathBuf,
    /// File to write the exit status to.
    pub(crate) exit: PathBuf,
    /// Log file; `None` disables logging.
    pub(crate) log: Option<PathBuf>,
    /// `None` leaves rotation to the kubelet, as do the shims of releases before 0.3.0.
    #[serde(default)]
    pub(crate) log_limits: Option<LogLimits>,
    pub(crate) terminal: bool,
    /// True to keep stdin open.
    pub(crate) stdin: bool,
    /// True to close stdin when the first attached client closes it.
    pub(crate) stdin_once: bool,
    /// cgroup directory whose processes are killed when the init process exits. Needed if the container has no PID
    /// namespace of its own, because the kernel then does not kill them.
    pub(crate) leftovers: Option<PathBuf>,
    /// cgroup file with the OOM kill counter.
    pub(crate) oom_events: Option<PathBuf>,
    /// True for the pause process, which only holds the pod's PID namespace and does not keep the shim alive at host
    /// shutdown.
    #[serde(default)]
    pub(crate) pause: bool,
}

/// Limits at which a shim rotates a container's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogLimits {
    /// Maximum size of one file.
    pub(crate) bytes_max: u64,
    /// Maximum number of files, including the current one.
    pub(crate) files_max: usize,
}

/// A response from a shim. Times are nanoseconds since the Unix epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Response {
    /// The shim's protocol version.
    Pod { version: u32 },
    /// A container or exec process is running.
    Running {
        container: String,
        pid: i32,
        started_at: i64,
    },
    /// All running containers have been listed.
    Listed,
    /// A container or exec process has exited.
    Exited { container: String, exit: Exit },
    /// The request failed.
    Failed(Failure),
    /// The request succeeded.
    Done,
}

/// Reason why a request, usually a process start, failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) message: String,
    /// Exit code as in a shell: 127 if the program was not found, 126 if it is not executable, 128 otherwise.
    pub(crate) code: i32,
    /// True if the kernel does not know the program's format.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_exec_format: bool,
}

impl Failure {
    /// Creates a failure with exit code 128.
    pub(crate) fn other(message: impl Into<String>) -> Failure {
        Failure {
            message: message.into(),
            code: 128,
            is_exec_format: false,
        }
    }
}

/// Exit status of a container. Also the content of its `exit` file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Exit {
    /// 0 if the container never started.
    pub(crate) started_at: i64,
    pub(crate) finished_at: i64,
    /// Exit code, or 128 plus the signal number.
    pub(crate) code: i32,
    /// True if the kernel OOM-killed a process of the container.
    #[serde(default)]
    pub(crate) oom: bool,
    /// Optional reason and message for the container status.
    #[serde(default)]
    pub(crate) reason: String,
    #[serde(default)]
    pub(crate) message: String,
}

/// Encodes a message as one line.
pub(crate) fn line(message: &impl Serialize) -> Vec<u8> {
    // Serialising these types cannot fail: they have no maps with non-string keys.
    let mut line = serde_json::to_vec(message).unwrap_or_default();
    line.push(b'\n');
    line
}

/// Removes and returns the first complete line of `received`.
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

    /// Running shims and exit files of this release use exactly these encodings, so they must never change.
    #[test]
    fn wire_format_is_stable() {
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
        assert!(serde_json::from_str::<Response>(later).is_ok());
    }
}
