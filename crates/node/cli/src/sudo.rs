//! Output files of a command that runs under sudo. They are written with the invoking user's rights where those
//! suffice. Root never follows a symlink that another user owns.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use foundation::input;
use foundation::task::Thread;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::process::{Gid, Uid};

use crate::output::clean;

/// The kernel's limit for the symlinks in one path.
const LINKS_MAX: usize = 40;
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The user who ran this command with sudo.
#[derive(Debug, Clone, Copy)]
pub struct SudoUser {
    pub uid: u32,
    pub gid: u32,
}

impl SudoUser {
    /// Returns `None` without sudo, and in a root shell or script, whose next command also runs as root.
    pub fn current() -> Option<Self> {
        let id = |name: &str| {
            std::env::var(name)
                .ok()?
                .parse::<u32>()
                .ok()
                .filter(|id| *id != u32::MAX)
        };
        let (uid, gid) = (id("SUDO_UID")?, id("SUDO_GID")?);
        let own: Vec<String> = std::env::args_os()
            .map(|word| word.to_string_lossy().into_owned())
            .collect();
        let is_nested =
            std::env::var_os("SUDO_COMMAND").is_some_and(|line| !is_own_command(&line.to_string_lossy(), &own));
        (rustix::process::geteuid().is_root() && uid != 0 && !is_nested).then_some(Self { uid, gid })
    }

    /// Returns the user's home directory. sudo usually sets `HOME` to root's.
    pub fn home(self) -> Option<OsString> {
        let is_own = |home: &OsString| std::fs::metadata(home).is_ok_and(|found| found.uid() == self.uid);
        let local = || {
            home_in(
                &input::read_to_string("/etc/passwd", input::FILE_BYTES_MAX).ok()?,
                self.uid,
            )
        };
        let from_nss = || {
            let found = std::process::Command::new("getent")
                .arg("passwd")
                .arg(self.uid.to_string())
                .output()
                .ok()?;
            home_in(&String::from_utf8(found.stdout).ok()?, self.uid)
        };
        std::env::var_os("HOME").filter(is_own).or_else(local).or_else(from_nss)
    }

    /// Runs `work` on a thread that has only this user's IDs.
    pub fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        let thread = Thread::isolated("sudo user").spawn(move || -> io::Result<T> {
            rustix::thread::set_thread_groups(&[])?;
            rustix::thread::set_thread_gid(Gid::from_raw(self.gid))?;
            rustix::thread::set_thread_uid(Uid::from_raw(self.uid))?;
            Ok(work())
        })?;
        thread
            .join()
            .map_err(|_| io::Error::other("the thread of the sudo user panicked"))?
    }
}

/// Returns whether sudo's command line starts this process, directly or through a wrapper such as `env`.
fn is_own_command(line: &str, own: &[String]) -> bool {
    let Some((program, arguments)) = own.split_first() else {
        return false;
    };
    let is_program = |word: &str| Path::new(word).file_name() == Path::new(program).file_name();
    let wrapped = line
        .strip_suffix(arguments.join(" ").as_str())
        .and_then(|start| start.split_whitespace().next_back());
    line.split(' ').next().into_iter().chain(wrapped).any(is_program)
}

fn home_in(passwd: &str, uid: u32) -> Option<OsString> {
    passwd.lines().find_map(|line| {
        let mut fields = line.split(':');
        let (id, home) = (fields.nth(2)?.parse::<u32>().ok()?, fields.nth(2)?);
        (id == uid).then(|| OsString::from(home))
    })
}

/// Writes `path` through `as_caller`, with the rights of `user` if there is one. If those do not suffice, the file
/// becomes root's, with the content that `as_root` returns.
pub fn write(
    user: Option<SudoUser>,
    path: &Path,
    as_caller: impl FnOnce(&Path) -> anyhow::Result<()> + Send + 'static,
    as_root: impl FnOnce(&PinnedPath) -> anyhow::Result<String>,
) -> anyhow::Result<()> {
    let Some(user) = user else { return as_caller(path) };
    let owned = path.to_owned();
    let Err(error) = user.run(move || as_caller(&owned))? else {
        return Ok(());
    };
    let cause = error.chain().find_map(|cause| cause.downcast_ref::<io::Error>());
    if cause.map(io::Error::kind) != Some(ErrorKind::PermissionDenied) {
        return Err(error);
    }
    let pinned = PinnedPath::open(path, true)?;
    pinned.replace(&as_root(&pinned)?)?;
    crate::output::note(&format!(
        "warning: only root can read {}, because your user may not write it",
        clean(&path.to_string_lossy())
    ));
    Ok(())
}

/// A name in an open directory, which a later change to the path cannot redirect.
pub struct PinnedPath {
    directory: File,
    name: OsString,
}

impl PinnedPath {
    /// Resolves a path, and refuses symlinks that root does not own. The file itself may be missing.
    pub fn open(path: &Path, creates_directories: bool) -> io::Result<Self> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let reversed = |path: &Path| path.iter().rev().map(OsStr::to_owned).collect::<Vec<OsString>>();
        let mut directory = File::from(rustix::fs::open(".", flags, Mode::empty())?);
        let (mut rest, mut links) = (reversed(path), 0);
        while let Some(name) = rest.pop() {
            if creates_directories && !rest.is_empty() {
                // The directory usually exists. Otherwise opening it reports the failure.
                let _ = rustix::fs::mkdirat(&directory, name.as_os_str(), Mode::RWXU);
            }
            let entry = match rustix::fs::openat(&directory, name.as_os_str(), flags, Mode::empty()) {
                Err(Errno::NOENT) if rest.is_empty() => return Ok(Self { directory, name }),
                opened => File::from(opened?),
            };
            let found = entry.metadata()?;
            if !found.is_symlink() {
                if rest.is_empty() {
                    return Ok(Self { directory, name });
                }
                directory = entry;
            } else if found.uid() != 0 {
                return Err(io::Error::other(format!(
                    "{name:?} is a user's symlink, which is not followed as root"
                )));
            } else if links == LINKS_MAX {
                return Err(Errno::LOOP.into());
            } else {
                links += 1;
                let target = rustix::fs::readlinkat(&entry, "", Vec::<u8>::new())?;
                rest.extend(reversed(Path::new(OsStr::from_bytes(target.as_bytes()))));
            }
        }
        Err(ErrorKind::NotFound.into())
    }

    /// Returns the file's text, which is empty if the file is missing.
    pub fn read(&self) -> io::Result<String> {
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mut file = match rustix::fs::openat(&self.directory, self.name.as_os_str(), flags, Mode::empty()) {
            Err(Errno::NOENT) => return Ok(String::new()),
            opened => File::from(opened?),
        };
        Ok(foundation::text::decode(&input::read_from(&mut file, FILE_BYTES_MAX)?)?.into_owned())
    }

    fn replace(&self, text: &str) -> io::Result<()> {
        let path = PathBuf::from(format!("/proc/self/fd/{}", self.directory.as_raw_fd())).join(&self.name);
        foundation::file::replace(&path, text.as_bytes(), foundation::file::PRIVATE)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, lchown, symlink};

    use super::*;

    #[test]
    fn root_shell_is_not_a_sudo_invocation() {
        let own = ["./engenho", "dev", "--dir", "a b"].map(str::to_owned);
        for (line, expected) in [
            ("/usr/local/bin/engenho dev --dir a b", true),
            ("/my tools/engenho dev --dir a b", true),
            ("/usr/bin/env A=1 ./engenho dev --dir a b", true),
            ("/bin/bash", false),
            ("/usr/bin/cargo test -p engenho", false),
            ("./setup.sh target/release/engenho", false),
            ("/usr/bin/env HOME=/home/engenho .ci/run", false),
        ] {
            assert_eq!(is_own_command(line, &own), expected, "{line}");
        }
    }

    #[test]
    fn home_is_found_by_uid() {
        let passwd = "broken\nroot:x:0:7::/root:/bin/sh\nana:x:7:0:Ana:/srv/ana:/bin/sh\n";
        assert_eq!(home_in(passwd, 7), Some("/srv/ana".into()));
        assert_eq!(home_in(passwd, 8), None);
    }

    #[test]
    fn files_are_the_users_and_root_follows_only_its_own_links() {
        if !rustix::process::geteuid().is_root() {
            println!("skipped: it needs root");
            return;
        }
        let dir = tempfile::tempdir_in("/tmp").unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let at = |name: &str| dir.path().join(name);
        let save = |name: &str, text: &'static str| {
            write(
                Some(SudoUser { uid: 1234, gid: 1234 }),
                &at(name),
                move |path| Ok(engenho_pki::write_private(path, text.as_bytes())?),
                |pinned| Ok(pinned.read()? + text),
            )
        };
        fs::create_dir(at("home")).unwrap();
        symlink(at("system"), at("home/file")).unwrap();
        symlink(dir.path(), at("home/dir")).unwrap();
        symlink("system", at("alias")).unwrap();
        for name in ["home", "home/file", "home/dir"] {
            lchown(at(name), Some(1234), None).unwrap();
        }
        for (name, owner) in [("home/own", 1234), ("system", 0), ("alias", 0)] {
            save(name, "a").unwrap();
            assert_eq!(fs::metadata(at(name)).unwrap().uid(), owner, "{name}");
        }
        assert!(save("home/file", "b").is_err() && save("home/dir/system", "b").is_err());
        assert_eq!(fs::read_to_string(at("system")).unwrap(), "aa");
    }
}
