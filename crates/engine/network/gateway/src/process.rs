//! The data plane's process. Its standard input is the listening control socket.

use std::io;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::ExitCode;
use std::time::Duration;

use foundation::helper::{self, Helper};
use rustix::process::{DumpableBehavior, Gid, Uid};

use crate::control::{self, Request, Response};
use crate::server::Server;

/// The hidden subcommand that must call [`main`].
pub const COMMAND: &str = "gateway-data-plane";
pub(crate) const HELPER: Helper = Helper {
    subcommand: COMMAND,
    process_name: c"engenho-gateway",
    reaper_name: "gateway-reaper",
};
/// The user and group `nobody`.
pub(crate) const NOBODY: u32 = 65_534;
const WORKERS_MAX: usize = 16;
/// Time for which a replaced process keeps its connections.
pub(crate) const DRAIN_DEADLINE: Duration = Duration::from_secs(300);
/// Time for the member to send a request or read a response.
const CLIENT_DEADLINE: Duration = Duration::from_secs(10);
/// The access log, in the working directory.
const ACCESS_LOG: &str = "access.log";

/// Runs the hidden subcommand [`COMMAND`]. The process must not have started a thread.
pub fn main() -> ExitCode {
    HELPER.main(run, |error| {
        format!("{COMMAND}: {error}. A member starts this command itself when there is a Gateway or an Ingress")
    })
}

fn run() -> io::Result<()> {
    let listener = UnixListener::from(helper::stdin()?);
    let binary = helper::binary();
    drop_privileges()?;
    let server = Server::start(std::thread::available_parallelism()?.get().min(WORKERS_MAX))?;
    loop {
        let (stream, _) = listener.accept()?;
        match answer(&server, &stream, binary) {
            Ok(Next::Drain) => break,
            Ok(Next::Exit) => {
                // The member waits for this connection to close, which then happens after the ports are free.
                std::mem::forget(stream);
                return Ok(());
            }
            // The member sees its call fail, and repeats it.
            Ok(Next::Serve) | Err(_) => {}
        }
    }
    server.wait_until_idle(DRAIN_DEADLINE);
    Ok(())
}

/// Becomes `nobody`, and keeps other processes of that user from reading the private keys in memory.
fn drop_privileges() -> io::Result<()> {
    if rustix::process::geteuid().is_root() {
        let (uid, gid) = (Uid::from_raw(NOBODY), Gid::from_raw(NOBODY));
        rustix::thread::set_thread_groups(&[])?;
        rustix::thread::set_thread_res_gid(gid, gid, gid)?;
        rustix::thread::set_thread_res_uid(uid, uid, uid)?;
    }
    rustix::thread::set_no_new_privs(true)?;
    Ok(rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

enum Next {
    Serve,
    Drain,
    Exit,
}

fn answer(server: &Server, stream: &UnixStream, binary: (u64, u64)) -> io::Result<Next> {
    stream.set_read_timeout(Some(CLIENT_DEADLINE))?;
    stream.set_write_timeout(Some(CLIENT_DEADLINE))?;
    let (request, new) = control::receive(stream)?;
    let (mut response, mut sockets, mut next) = (
        Response {
            binary,
            ..Response::default()
        },
        Vec::new(),
        Next::Serve,
    );
    match request {
        Request::Hello => sockets = server.sockets()?,
        Request::Update {
            delta,
            access_log,
            mark,
        } => {
            server.set_mark(mark.as_deref());
            let updated = server
                .update(delta, new)
                .and(server.log_to(access_log.then(|| ACCESS_LOG.into())));
            response.faults = server.faults();
            response.error = updated.err().map(|error| error.to_string());
        }
        Request::Stats => response.stats = server.stats(),
        Request::Avoid { unreachable, degraded } => server.avoid(&unreachable, &degraded),
        Request::Leave { addresses } => server.leave(addresses),
        Request::Drain => {
            server.stop_accepting();
            next = Next::Drain;
        }
        Request::Stop => next = Next::Exit,
    }
    let _ = control::send(stream, &response, &sockets);
    Ok(next)
}
