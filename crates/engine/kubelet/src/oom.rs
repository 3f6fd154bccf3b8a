//! OOM watcher: records a `SystemOOM` Event on the Node when the kernel log reports a system-wide OOM kill.
//!
//! Containers that exceed their own memory limit are not covered: their status shows `OOMKilled`.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;

use rustix::fs::OFlags;
use rustix::io::Errno;

use crate::events::{Kind, Recorder};

const LOG: &str = "/dev/kmsg";
/// The kernel's limit on the length of a log record, in bytes.
const RECORD_BYTES_MAX: usize = 8192;

/// Follows the kernel log until the future is dropped.
pub(crate) async fn run(recorder: Recorder, node_name: String) {
    if let Err(error) = follow(&recorder, &node_name).await {
        tracing::debug!(%error, "failed to read the kernel log; SystemOOM Events are disabled");
    }
}

async fn follow(recorder: &Recorder, node_name: &str) -> io::Result<()> {
    let flags = i32::try_from(OFlags::NONBLOCK.bits()).map_err(io::Error::other)?;
    let mut log = File::options().read(true).custom_flags(flags).open(LOG)?;
    log.seek(SeekFrom::End(0))?;
    let log = engenho_mounts::awaited(log.into())?;
    let mut record = [0; RECORD_BYTES_MAX];
    loop {
        let mut ready = log.readable().await?;
        match ready.try_io(|log| Ok(rustix::io::read(log, &mut record)?)) {
            Ok(Ok(length)) => {
                if let Some((process, pid)) = victim(&String::from_utf8_lossy(&record[..length])) {
                    let message = format!("System OOM encountered, victim process: {process}, pid: {pid}");
                    recorder.node(node_name, Kind::Warning, "SystemOOM", message);
                }
            }
            // Records were overwritten before they were read.
            Ok(Err(error)) if error.raw_os_error() == Some(Errno::PIPE.raw_os_error()) => {}
            Ok(Err(error)) => return Err(error),
            Err(_) => {}
        }
    }
}

/// Returns the name and PID of the victim if the record reports a system-wide OOM kill.
fn victim(record: &str) -> Option<(&str, &str)> {
    let (_, text) = record.split_once(';')?;
    let fields = text.lines().next()?.strip_prefix("oom-kill:")?;
    let find = |name: &str| fields.split(',').find_map(|field| field.strip_prefix(name));
    fields.split(',').find(|field| *field == "global_oom")?;
    Some((find("task=")?, find("pid=")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_global_oom_kills_are_reported() {
        let global = "6,339,5140900,-;oom-kill:constraint=CONSTRAINT_NONE,nodemask=(null),cpuset=/,mems_allowed=0,\
                      global_oom,task_memcg=/user.slice,task=stress,pid=1234,uid=0\n SUBSYSTEM=x\n";
        assert_eq!(victim(global), Some(("stress", "1234")));
        let of_group = global.replace("global_oom", "oom_memcg=/kubepods/pod1");
        assert_eq!(victim(&of_group), None);
        assert_eq!(victim("6,1,1,-;hello"), None);
        assert_eq!(victim(""), None);
    }
}
