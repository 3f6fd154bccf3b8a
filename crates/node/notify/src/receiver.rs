//! The URLs of `notify` and `heartbeat`. They are secrets, so neither `Debug` nor an error shows them.

use std::fmt;
use std::str::FromStr;

use engenho_http::Url;

/// The reason why a setting is no usable URL.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidUrl {
    #[error("it is not a URL that starts with https:// or http://")]
    NotHttp,
    #[error("its prefix is not webhook+, alertmanager+, ntfy+ or slack+")]
    UnknownPrefix,
    #[error("it names no ntfy topic")]
    NoTopic,
}

/// An HTTP URL that must not be shown.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretUrl(pub(crate) Url);

impl SecretUrl {
    /// Removes the host from the text of an error. A TLS error can have it, and some services put the token there.
    pub(crate) fn hide_in(&self, text: &str) -> String {
        match self.0.host_str() {
            Some(host) => text.replace(host.trim_matches(['[', ']']), "HOST"),
            None => text.to_owned(),
        }
    }
}

impl fmt::Debug for SecretUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

impl FromStr for SecretUrl {
    type Err = InvalidUrl;

    fn from_str(text: &str) -> Result<Self, InvalidUrl> {
        let url = Url::parse(text).ok();
        let url = url.filter(|url| matches!(url.scheme(), "http" | "https") && url.has_host());
        url.map(Self).ok_or(InvalidUrl::NotHttp)
    }
}

/// The protocol of a receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Webhook,
    Alertmanager,
    Ntfy,
    Slack,
}

const ALERTS_PATH: &str = "/api/v2/alerts";

impl Kind {
    const ALL: [Self; 4] = [Self::Webhook, Self::Alertmanager, Self::Ntfy, Self::Slack];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Webhook => "webhook",
            Self::Alertmanager => "alertmanager",
            Self::Ntfy => "ntfy",
            Self::Slack => "slack",
        }
    }

    fn of(url: &Url) -> Self {
        let host = url.host_str().unwrap_or_default();
        let path = url.path().trim_end_matches('/');
        if path.ends_with(ALERTS_PATH) {
            Self::Alertmanager
        } else if host.split('.').next() == Some("ntfy") {
            Self::Ntfy
        } else if ["hooks.slack.com", "chat.googleapis.com"].contains(&host) || is_discord(url) {
            Self::Slack
        } else {
            Self::Webhook
        }
    }
}

fn is_discord(url: &Url) -> bool {
    matches!(url.host_str(), Some("discord.com" | "discordapp.com"))
}

/// The value of `notify`: a URL, with an optional prefix such as `ntfy+` that names the protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receiver {
    pub(crate) kind: Kind,
    pub(crate) url: SecretUrl,
}

impl Receiver {
    /// Returns a text that differs between receivers.
    pub(crate) fn digest(&self) -> String {
        let text = format!("{}+{}", self.kind.name(), self.url.0);
        blake3::hash(text.as_bytes()).to_hex()[..8].to_owned()
    }
}

impl FromStr for Receiver {
    type Err = InvalidUrl;

    fn from_str(text: &str) -> Result<Self, InvalidUrl> {
        let (named, rest) = match text.split_once('+').filter(|(prefix, _)| !prefix.contains(':')) {
            Some((prefix, rest)) => {
                let kind = Kind::ALL.into_iter().find(|kind| kind.name() == prefix);
                (Some(kind.ok_or(InvalidUrl::UnknownPrefix)?), rest)
            }
            None => (None, text),
        };
        let SecretUrl(mut url) = rest.parse()?;
        let kind = named.unwrap_or_else(|| Kind::of(&url));
        let path = url.path().trim_end_matches('/').to_owned();
        let suffix = match kind {
            Kind::Ntfy if path.is_empty() => return Err(InvalidUrl::NoTopic),
            Kind::Alertmanager => Some(ALERTS_PATH),
            Kind::Slack if is_discord(&url) => Some("/slack"),
            _ => None,
        };
        if let Some(suffix) = suffix {
            url.set_path(&format!("{}{suffix}", path.strip_suffix(suffix).unwrap_or(&path)));
        }
        let url = SecretUrl(url);
        Ok(Self { kind, url })
    }
}

/// The two settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Targets {
    /// The receiver of findings.
    pub notify: Option<Receiver>,
    /// The URL to call while all is well.
    pub heartbeat: Option<SecretUrl>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn kind_follows_from_the_prefix_or_the_url() {
        for (text, kind, path) in [
            ("https://a.test/hook?key=a+b", Kind::Webhook, "/hook"),
            (
                "http://a.test:9093/api/v2/alerts/",
                Kind::Alertmanager,
                "/api/v2/alerts",
            ),
            (
                "alertmanager+http://a.test/am/",
                Kind::Alertmanager,
                "/am/api/v2/alerts",
            ),
            ("https://:tk@ntfy.sh/topic", Kind::Ntfy, "/topic"),
            ("ntfy+http://[fd00::1]/topic", Kind::Ntfy, "/topic"),
            ("webhook+https://ntfy.sh/topic", Kind::Webhook, "/topic"),
            ("https://hooks.slack.com/services/T/B/x", Kind::Slack, "/services/T/B/x"),
            (
                "https://discord.com/api/webhooks/1/x",
                Kind::Slack,
                "/api/webhooks/1/x/slack",
            ),
        ] {
            let receiver: Receiver = text.parse().unwrap();
            assert_eq!((receiver.kind, receiver.url.0.path()), (kind, path), "{text}");
        }
        for (text, error) in [
            ("ntfy.sh/topic", InvalidUrl::NotHttp),
            ("file:///etc/passwd", InvalidUrl::NotHttp),
            ("mail+https://a.test", InvalidUrl::UnknownPrefix),
            ("https://ntfy.sh/", InvalidUrl::NoTopic),
        ] {
            assert_eq!(text.parse::<Receiver>(), Err(error), "{text}");
        }
    }

    #[test]
    fn host_is_removed_from_errors() {
        let url: SecretUrl = "https://token.a.test/x".parse().unwrap();
        assert_eq!(url.hide_in("not valid for token.a.test"), "not valid for HOST");
    }

    proptest! {
        #[test]
        fn no_text_panics_or_is_shown(start in "(ntfy\\+|slack\\+|x\\+)?(https?://)?", rest in "\\PC{0,20}") {
            let shown = match format!("{start}s3cret{rest}").parse::<Receiver>() {
                Ok(receiver) => format!("{receiver:?}"),
                Err(error) => error.to_string(),
            };
            prop_assert!(!shown.contains("s3cret"), "{shown}");
        }
    }
}
