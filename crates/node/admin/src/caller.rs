//! The user behind an admin API request, which is recorded in the reason of chain blocks.

use foundation::input;
use http::{HeaderMap, HeaderValue};

/// Header in which the client reports `SUDO_USER`. The member cannot verify it.
pub(super) const SUDO_USER_HEADER: &str = "engenho-sudo-user";

/// Maximum length of a recorded user name.
const NAME_BYTES_MAX: usize = 64;

tokio::task_local! {
    static CALLER: String;
}

/// Returns the user of the request that this task is handling, such as `root` or `alice (sudo as root)`.
pub fn caller() -> String {
    CALLER
        .try_with(String::clone)
        .unwrap_or_else(|_| "an operator".to_owned())
}

/// Runs `answer` with the user `uid` as the [`caller`].
pub(super) async fn scope<T>(uid: u32, headers: &HeaderMap, answer: impl Future<Output = T>) -> T {
    let passwd = input::read_to_string("/etc/passwd", input::FILE_BYTES_MAX).unwrap_or_default();
    let sudo_user = headers.get(SUDO_USER_HEADER).and_then(|value| value.to_str().ok());
    CALLER.scope(describe(uid, &passwd, sudo_user), answer).await
}

/// Runs `answer` with an authenticated user of the Kubernetes API as the [`caller`].
pub(super) async fn scope_of_api_user<T>(user: &str, answer: impl Future<Output = T>) -> T {
    CALLER
        .scope(format!("API user {:?}", format!("{user:.256}")), answer)
        .await
}

/// Returns the client's `SUDO_USER` as a header value.
pub(super) fn sudo_user() -> Option<HeaderValue> {
    std::env::var("SUDO_USER").ok()?.parse().ok()
}

fn is_name(name: &&str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@$\\".contains(&byte);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

fn describe(uid: u32, passwd: &str, sudo_user: Option<&str>) -> String {
    let name = passwd.lines().find_map(|line| {
        let mut fields = line.split(':');
        fields
            .next()
            .filter(|_| fields.nth(1).and_then(|id| id.parse().ok()) == Some(uid))
    });
    let user = name.filter(is_name).map_or_else(|| format!("uid {uid}"), str::to_owned);
    match sudo_user.filter(is_name) {
        Some(sudo_user) if sudo_user != user => format!("{sudo_user} (sudo as {user})"),
        _ => user,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_is_named_and_sudo_user_is_marked() {
        let passwd = "broken\nroot:x:0:0::/root:/bin/sh\nbob:x:1000:0::/:/bin/sh\n";
        assert_eq!(describe(1000, passwd, None), "bob");
        assert_eq!(describe(7, passwd, None), "uid 7");
        assert_eq!(describe(0, passwd, Some("alice")), "alice (sudo as root)");
        for ignored in ["", "root", "alice at n1", &"a".repeat(65)] {
            assert_eq!(describe(0, passwd, Some(ignored)), "root");
        }
    }
}
