//! Followers of the members' and containers' logs. Files stay open, so the log of a deleted pod is still read.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::entries;
use super::judge::Side;

/// One log file.
pub(crate) struct Log {
    pub side: Side,
    /// The member's name, or `NAMESPACE/POD/CONTAINER`.
    pub name: String,
    file: File,
    /// The start of a line that is still being written.
    unfinished: Vec<u8>,
}

impl Log {
    /// Returns the lines that were completed since the last call.
    pub(crate) fn new_lines(&mut self) -> io::Result<String> {
        self.file.read_to_end(&mut self.unfinished)?;
        let end = self
            .unfinished
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |last| last + 1);
        let text = String::from_utf8_lossy(self.unfinished.drain(..end).as_slice()).into_owned();
        Ok(match self.side {
            Side::Member => text,
            Side::Pod => text.split_inclusive('\n').map(message).collect(),
        })
    }
}

/// Returns the container's output in a line of the CRI's log format. A partial line has no line break.
fn message(line: &str) -> &str {
    let mut fields = line.splitn(4, ' ').skip(2);
    match (fields.next(), fields.next()) {
        (Some("P"), Some(part)) => part.trim_end_matches('\n'),
        (Some("F"), Some(rest)) => rest,
        _ => line,
    }
}

/// Logs by device and inode, which a rotation does not change.
#[derive(Default)]
pub(crate) struct Logs(pub BTreeMap<(u64, u64), Log>);

impl Logs {
    /// Follows a file, unless it is already followed.
    pub(crate) fn follow(&mut self, path: &Path, side: Side, name: String) -> io::Result<()> {
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        let log = Log {
            side,
            name,
            file,
            unfinished: Vec::new(),
        };
        self.0.entry((metadata.dev(), metadata.ino())).or_insert(log);
        Ok(())
    }

    /// Follows the new files in a host's `/var/log/pods`.
    pub(crate) fn discover(&mut self, pods: &Path) -> io::Result<()> {
        let name_of = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        for pod in entries(pods) {
            let prefix = name_of(&pod).split('_').take(2).collect::<Vec<_>>().join("/");
            for container in entries(&pod) {
                let is_log = |path: &Path| path.extension().is_some_and(|extension| extension == "log");
                for path in entries(&container).iter().filter(|path| is_log(path)) {
                    match self.follow(path, Side::Pod, format!("{prefix}/{}", name_of(&container))) {
                        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                        followed => followed?,
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn log_of_a_deleted_pod_is_read_once_in_whole_lines() {
        let (pods, mut logs) = (tempfile::tempdir().unwrap(), Logs::default());
        let container = pods.path().join("shop_web-0_uid/main");
        std::fs::create_dir_all(&container).unwrap();
        let mut file = File::create(container.join("0.log")).unwrap();
        logs.discover(pods.path()).unwrap();
        logs.discover(pods.path()).unwrap();
        pods.close().unwrap();
        assert_eq!(logs.0.len(), 1);
        let log = logs.0.values_mut().next().unwrap();
        assert_eq!(log.name, "shop/web-0/main");
        file.write_all(b"1 stdout F one\n2 stderr F ER").unwrap();
        assert_eq!(log.new_lines().unwrap(), "one\n");
        file.write_all(b"ROR\n").unwrap();
        assert_eq!(log.new_lines().unwrap(), "ERROR\n");
    }

    proptest::proptest! {
        #[test]
        fn partial_lines_are_joined(first in "[PF é]{0,8}", last in "[PF é]{0,8}") {
            let lines = [format!("1 stdout P {first}\n"), format!("2 stdout F {last}\n")];
            assert_eq!([message(&lines[0]), message(&lines[1])].concat(), format!("{first}{last}\n"));
        }
    }
}
