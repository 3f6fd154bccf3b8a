//! Flags for mkfs that make a file system which every supported kernel mounts. A replica, a restore or a pod's move can
//! take a volume to any member.

/// The features of a new ext4, in place of the host's defaults. Of those, `orphan_file` needs
/// Linux 5.15 after a crash, and e2fsck 1.47.
const EXT4_FEATURES: &str = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,\
                             large_file,huge_file,dir_nlink,extra_isize,metadata_csum";

/// The features that Linux 5.12 cannot mount and that mkfs.xfs may turn on, with the flags that turn them off.
const NEWER_XFS_FEATURES: [(&str, [&str; 2]); 4] = [
    ("nrext64", ["-i", "nrext64=0"]),
    ("exchange", ["-i", "exchange=0"]),
    ("parent", ["-n", "parent=0"]),
    ("metadir", ["-m", "metadir=0"]),
];

/// Returns the flags with which mkfs only prints its defaults, if [`portable`] needs those. mkfs.xfs rejects the flag of
/// a feature that is newer than itself.
pub fn dry_run(fs_type: &str) -> Option<&'static [&'static str]> {
    (fs_type == "xfs").then_some(&["-N", "-f"])
}

/// Returns the flags of `mkfs.FS_TYPE`, given the output of its [`dry_run`]. Nothing is discarded, which would mark a
/// whole replicated volume as changed.
pub fn portable(fs_type: &str, defaults: &[u8]) -> Vec<&'static str> {
    match fs_type {
        // The defaults for small file systems, such as 1 KiB blocks, would stay when the volume grows.
        "ext4" => vec![
            "-q",
            "-F",
            "-m0",
            "-b4096",
            "-Tdefault",
            "-Enodiscard",
            "-O",
            EXT4_FEATURES,
        ],
        "xfs" => {
            let defaults = String::from_utf8_lossy(defaults);
            let words = || defaults.split([' ', ',', '\t', '\n']);
            let is_on = |name: &str| words().any(|word| word.strip_suffix("=1") == Some(name));
            let newer = NEWER_XFS_FEATURES.into_iter().filter(|(name, _)| is_on(name));
            ["-q", "-f", "-K"]
                .into_iter()
                .chain(newer.flat_map(|(_, flags)| flags))
                .collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_newer_xfs_features_that_are_on_are_turned_off() {
        assert_eq!(portable("xfs", b"  = reflink=1    bigtime=0\n"), ["-q", "-f", "-K"]);
        let defaults = b"  = bigtime=1 nrext64=1\n  = exchange=1   metadir=0\nnaming ftype=1, parent=1\n";
        assert_eq!(
            portable("xfs", defaults)[3..].join(" "),
            "-i nrext64=0 -i exchange=0 -n parent=0"
        );
    }
}
