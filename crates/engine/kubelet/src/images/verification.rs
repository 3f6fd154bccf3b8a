//! `imagePullCredentialsVerificationPolicy`: which cached images need a pod's credentials. No I/O.

use super::name;

/// The cached images for which a pod must prove that it may pull them (KubeletEnsureSecretPulledImages).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum PullVerification {
    /// No image.
    NeverVerify,
    /// The images that the kubelet pulled.
    #[default]
    NeverVerifyPreloadedImages,
    /// All images but those of these repositories. A pattern may end in `/*`.
    NeverVerifyAllowlistedImages(Vec<String>),
    /// All images.
    AlwaysVerify,
}

impl PullVerification {
    /// Returns the policy of a name. Only one policy keeps `allowlist`.
    pub(crate) fn from_name(name: &str, allowlist: &[String]) -> Option<Self> {
        let all = [
            Self::NeverVerify,
            Self::NeverVerifyPreloadedImages,
            Self::NeverVerifyAllowlistedImages(allowlist.to_vec()),
            Self::AlwaysVerify,
        ];
        all.into_iter().find(|policy| policy.name() == name)
    }

    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::NeverVerify => "NeverVerify",
            Self::NeverVerifyPreloadedImages => "NeverVerifyPreloadedImages",
            Self::NeverVerifyAllowlistedImages(_) => "NeverVerifyAllowlistedImages",
            Self::AlwaysVerify => "AlwaysVerify",
        }
    }

    pub(crate) fn allowlist(&self) -> &[String] {
        match self {
            Self::NeverVerifyAllowlistedImages(patterns) => patterns,
            _ => &[],
        }
    }

    /// Returns true if any pod may use an image, which is named as in the pod spec.
    pub(super) fn exempts(&self, image: &str, is_preloaded: bool) -> bool {
        let repository = without_version(image);
        match self {
            Self::NeverVerify => true,
            Self::NeverVerifyPreloadedImages => is_preloaded,
            Self::NeverVerifyAllowlistedImages(patterns) => {
                patterns.iter().any(|pattern| match pattern.strip_suffix('*') {
                    Some(prefix) => repository.starts_with(prefix),
                    None => repository == pattern.as_str(),
                })
            }
            Self::AlwaysVerify => false,
        }
    }
}

/// Strips the tag and the digest from an image reference.
fn without_version(image: &str) -> &str {
    let tagged = image.split_once('@').map_or(image, |(name, _)| name);
    match tagged.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => name,
        _ => tagged,
    }
}

/// Validates an entry of `preloadedImagesVerificationAllowlist`, with upstream's messages.
pub(crate) fn check_pattern(pattern: &str) -> Result<(), String> {
    let prefix = pattern.strip_suffix("/*");
    let problem = match prefix {
        _ if pattern != pattern.trim() => "leading/trailing spaces are not allowed",
        _ if pattern.is_empty() => "the supplied pattern is too short",
        _ if prefix.unwrap_or(pattern).contains('*') => {
            "not a valid wildcard pattern, only patterns ending with '/*' are allowed"
        }
        Some("") => return Err("at least registry hostname is required".to_owned()),
        Some(_) => return Ok(()),
        None => {
            name::parse(pattern).map_err(|error| format!("failed to parse as an image name: {error}"))?;
            if without_version(pattern) == pattern {
                return Ok(());
            }
            "neither tag nor digest is accepted in an image reference"
        }
    };
    Err(format!("{problem}: {pattern}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_allowlist_patterns_are_rejected() {
        for pattern in ["", " a.io/b", "/*", "a.io/b*", "*.io/*", "a.io/b:1", "a:b:c"] {
            assert!(check_pattern(pattern).is_err(), "{pattern}");
        }
    }

    proptest::proptest! {
        #[test]
        fn allowlist_matches_whole_path_components(
            host in "[a-z]{2,5}\\.io(:5000)?",
            path in "[a-z]{2,5}",
            version in "(:v1)?(@sha256:a{64})?",
        ) {
            let exempts = |pattern: String| {
                assert_eq!(check_pattern(&pattern), Ok(()));
                let policy = PullVerification::NeverVerifyAllowlistedImages(vec![pattern]);
                policy.exempts(&format!("{host}/{path}x{version}"), true)
            };
            assert!(exempts(format!("{host}/*")) && exempts(format!("{host}/{path}x")));
            assert!(!exempts(format!("{host}/{path}")) && !exempts(format!("{host}/{path}/*")));
        }
    }
}
