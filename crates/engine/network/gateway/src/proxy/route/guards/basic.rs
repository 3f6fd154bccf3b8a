//! Basic authentication (RFC 7617).

use std::sync::LazyLock;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use http::header::AUTHORIZATION;
use http::{HeaderMap, StatusCode};
use tokio::sync::Semaphore;

use crate::fairness::Lane;
use crate::password;
use crate::proxy::reply::Refusal;
use crate::proxy::route::Subject;
use crate::tables::guards::Realm;
use crate::usage::Usage;

/// Time for a password to get its turn and be hashed.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// Hashes in progress, by [`Lane`]. Each gets a quarter of the cores.
static HASHES: LazyLock<[Semaphore; 2]> = LazyLock::new(|| {
    let threads = std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(4));
    [threads; 2].map(Semaphore::new)
});

fn credentials(headers: &HeaderMap) -> Option<(Vec<u8>, Vec<u8>)> {
    let value = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (_, encoded) = value
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = STANDARD_NO_PAD.decode(encoded.trim().trim_end_matches('=')).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    Some((decoded[..colon].to_vec(), decoded[colon + 1..].to_vec()))
}

/// Returns whether a request has the password of one of the realm's users.
pub(crate) async fn is_valid(
    realm: &Realm,
    usage: &Usage,
    subject: &Subject<'_>,
    headers: &HeaderMap,
) -> Result<bool, Refusal> {
    let Some((name, sent)) = credentials(headers) else {
        return Ok(false);
    };
    let Some(user) = realm.users.get(&name) else {
        return Ok(false);
    };
    let user_key = blake3::hash(user.hash.as_bytes());
    let digest = blake3::keyed_hash(user_key.as_bytes(), &sent);
    let is_known = move || *user.accepted.lock() == Some(digest);
    if is_known() {
        return Ok(true);
    }
    let checking = move |lane: Lane| async move {
        let _turn = usage.hashing[lane as usize].lock().await;
        if is_known() {
            return Some(true);
        }
        let (permit, hash) = (HASHES[lane as usize].acquire().await.ok()?, user.hash.clone());
        let hashing = tokio::task::spawn_blocking(move || {
            // The thread keeps the permit, because it goes on if the client gives up.
            let _permit = permit;
            password::verify(&sent, &hash)
        });
        let is_right = hashing.await.ok()?;
        if is_right {
            *user.accepted.lock() = Some(digest);
        }
        Some(is_right)
    };
    let queues = &subject.client.worker.shared.logins;
    let queued = queues.check_password(subject.origin.ip, user_key, checking);
    let checked = tokio::time::timeout(CHECK_TIMEOUT, Box::pin(queued))
        .await
        .ok()
        .flatten();
    checked.ok_or_else(|| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "too many passwords are being checked"))
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn credentials_are_split_at_the_first_colon(name in "[^:]{0,8}", secret in "(:|.){0,8}") {
            let (mut headers, encoded) = (HeaderMap::new(), STANDARD.encode(format!("{name}:{secret}")));
            headers.insert(AUTHORIZATION, format!("bASIC  {encoded}").parse().unwrap());
            prop_assert_eq!(credentials(&headers), Some((name.into_bytes(), secret.into_bytes())));
        }
    }
}
