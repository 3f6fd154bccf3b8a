//! Which images run on which machines.

use std::fmt;

/// An operating system and an architecture, in the words of images: `linux/arm/v7`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Platform {
    /// `linux`.
    pub os: String,
    /// `amd64`, `arm64` and so on, as Go names them.
    pub architecture: String,
    /// Generation of the architecture: `v7`, or "" for the one that is meant when none is named.
    pub variant: String,
}

impl Platform {
    /// The platform that this program was built for.
    pub fn here() -> Platform {
        Platform {
            os: oci_spec::image::Os::default().to_string(),
            architecture: oci_spec::image::Arch::default().to_string(),
            variant: String::new(),
        }
    }

    /// How well something made for `other` runs here: 0 is best, `None` not at all. Older generations run on newer
    /// ones, and 32-bit programs on the 64-bit processors that descend from theirs.
    pub(crate) fn distance(&self, other: &Platform) -> Option<u32> {
        if self.os != other.os {
            return None;
        }
        let (here, there) = (self.generation(), other.generation());
        match (self.architecture.as_str(), other.architecture.as_str()) {
            (a, b) if a == b && there <= here => Some(here - there),
            ("amd64", "386") => Some(100),
            ("arm64", "arm") => Some(100 + 8_u32.saturating_sub(there)),
            _ => None,
        }
    }

    /// Returns whether this kernel runs its programs through QEMU (binfmt_misc).
    pub(crate) fn is_emulated(&self) -> bool {
        let name = match self.architecture.as_str() {
            "amd64" => "x86_64",
            "arm64" => "aarch64",
            "386" => "i386",
            other @ ("arm" | "riscv64" | "ppc64le" | "s390x") => other,
            _ => return false,
        };
        let entry = std::fs::read_to_string(format!("/proc/sys/fs/binfmt_misc/qemu-{name}"));
        self.os == "linux" && entry.is_ok_and(|entry| entry.starts_with("enabled"))
    }

    fn generation(&self) -> u32 {
        let default = match self.architecture.as_str() {
            "arm64" => 8,
            "arm" => 7,
            _ => 1,
        };
        match self.variant.strip_prefix('v').unwrap_or(&self.variant) {
            "" => default,
            digits => digits.parse().unwrap_or(u32::MAX),
        }
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        match self.variant.as_str() {
            "" => Ok(()),
            variant => write!(f, "/{variant}"),
        }
    }
}

impl From<&oci_spec::image::Platform> for Platform {
    fn from(platform: &oci_spec::image::Platform) -> Platform {
        Platform {
            os: platform.os().to_string(),
            architecture: platform.architecture().to_string(),
            variant: platform.variant().clone().unwrap_or_default(),
        }
    }
}

impl From<&oci_spec::image::ImageConfiguration> for Platform {
    fn from(config: &oci_spec::image::ImageConfiguration) -> Platform {
        Platform {
            os: config.os().to_string(),
            architecture: config.architecture().to_string(),
            variant: config.variant().clone().unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn platform(text: &str) -> Platform {
        let mut parts = text.split('/').map(str::to_owned);
        Platform {
            os: parts.next().unwrap(),
            architecture: parts.next().unwrap(),
            variant: parts.next().unwrap_or_default(),
        }
    }

    #[test]
    fn closest_first() {
        let distance = |here: &str, there: &str| platform(here).distance(&platform(there));
        assert_eq!(distance("linux/amd64", "linux/amd64"), Some(0));
        assert_eq!(distance("linux/amd64", "linux/amd64/v1"), Some(0));
        assert_eq!(distance("linux/amd64", "linux/amd64/v3"), None);
        assert_eq!(distance("linux/amd64", "windows/amd64"), None);
        assert_eq!(distance("linux/amd64", "unknown/unknown"), None);
        assert_eq!(distance("linux/arm64", "linux/arm64/v8"), Some(0));
        assert!(distance("linux/arm64", "linux/arm/v7") < distance("linux/arm64", "linux/arm/v6"));
        assert_eq!(distance("linux/arm/v6", "linux/arm/v7"), None);
        assert_eq!(distance("linux/386", "linux/amd64"), None);
        assert!(distance("linux/amd64", "linux/386") > distance("linux/amd64", "linux/amd64"));
    }

    #[test]
    fn this_machine_is_known() {
        let here = Platform::here();
        assert_eq!(here.os, "linux");
        assert!(!here.architecture.contains('_'), "{here}");
    }
}
