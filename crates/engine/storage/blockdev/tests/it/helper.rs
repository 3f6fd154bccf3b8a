//! A keeper and a server for the tests, which run from the test binary. The server stores each device in a plain file.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use engenho_blockdev::{Error, Fault, Frontend, FuseLoop, Op, Processes, Request, Tether};
use foundation::helper::{self, Helper};
use rustix::fs::{FallocateFlags, fallocate};

pub(crate) const PROCESSES: Processes = Processes {
    keeper: Helper {
        subcommand: "it::helper::keeper",
        process_name: c"test-keeper",
        reaper_name: "keeper reaper",
    },
    server: Helper {
        subcommand: "it::helper::server",
        process_name: c"test-server",
        reaper_name: "server reaper",
    },
};

pub(crate) const TETHER: Tether = Tether(Helper {
    subcommand: "it::helper::tether",
    process_name: c"test-tether",
    reaper_name: "tether reaper",
});

fn is_helper() -> bool {
    std::env::args().next().is_some_and(|name| name == "engenho")
}

#[test]
#[ignore = "the entry point of a process"]
fn keeper() {
    if is_helper() {
        PROCESSES.keep().unwrap();
    }
}

#[test]
#[ignore = "the entry point of a process"]
fn tether() {
    if is_helper() {
        Tether::run().unwrap();
    }
}

#[test]
#[ignore = "the entry point of a process"]
fn server() {
    if !is_helper() {
        return;
    }
    let keeper = PROCESSES.serve().unwrap();
    let frontend = FuseLoop::new(keeper.clone(), Path::new(".")).unwrap();
    for device in frontend.devices() {
        serve(&frontend, &device.name).unwrap();
    }
    for mut stream in UnixListener::from(helper::stdin().unwrap()).incoming().flatten() {
        let line = io::read_to_string(&stream).unwrap();
        let result = match line.split(' ').collect::<Vec<_>>()[..] {
            ["attach", name, size] => frontend
                .attach(name, b"new", size.parse().unwrap())
                .and_then(|_| serve(&frontend, name)),
            ["grow", name, size] => frontend.grow(name, size.parse().unwrap()),
            ["tag", name, tag] => frontend.set_tag(name, tag.as_bytes()),
            ["detach", name] => frontend.detach(name),
            ["fail", name] => {
                frontend.fail(name);
                Ok(())
            }
            ["unblock", name] => {
                frontend.unblock(name, Duration::ZERO);
                Ok(())
            }
            ["restart", program] => {
                keeper.restart_from(Path::new(program)).unwrap();
                return;
            }
            ["exit"] => return,
            ["pids"] => {
                let _ = stream
                    .write_all(format!("{} {}", std::os::unix::process::parent_id(), std::process::id()).as_bytes());
                continue;
            }
            _ => Ok(()),
        };
        let lines = frontend.devices().into_iter().map(|device| {
            let (path, tag) = (device.path.display(), String::from_utf8_lossy(&device.tag));
            format!(
                "{path} {} {} tag={tag} failed={}\n",
                device.name, device.size_bytes, device.failed
            )
        });
        let _ = stream.write_all(
            result
                .map_or_else(|error| error.to_string(), |()| lines.collect())
                .as_bytes(),
        );
    }
}

/// Appends each write's first byte to the file `writes`. A write that starts with `H` stays unanswered while the file
/// `hold` exists, and one that starts with `E` fails while `full` exists. If `block` exists, `B` blocks for ever.
fn serve(frontend: &FuseLoop, name: &str) -> Result<(), Error> {
    let image = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(name)
        .unwrap();
    image.set_len(128 << 20).unwrap();
    let writes = File::options().append(true).create(true).open("writes").unwrap();
    let handler = move |Request { op, reply }| {
        let mut buffer = Vec::new();
        match op {
            Op::Read { offset, length } => {
                buffer.resize(length as usize, 0);
                image.read_exact_at(&mut buffer, offset).unwrap();
            }
            Op::Write { offset, data } => {
                let is_held = data[0] == b'H' && Path::new("hold").exists();
                (&writes).write_all(&data[..1]).unwrap();
                match data[0] {
                    _ if is_held => return,
                    b'B' if Path::new("block").exists() => loop {
                        std::thread::park();
                    },
                    b'E' if Path::new("full").exists() => return reply.send(Err(Fault::NoSpace)),
                    _ => image.write_all_at(&data, offset).unwrap(),
                }
            }
            Op::Zero { offset, length, .. } => fallocate(
                &image,
                FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                offset,
                length,
            )
            .unwrap(),
            Op::Flush => drop(File::create("flushed")),
        }
        reply.send(Ok(&buffer));
    };
    frontend.serve(name, Arc::new(move |requests| requests.into_iter().for_each(&handler)))
}
