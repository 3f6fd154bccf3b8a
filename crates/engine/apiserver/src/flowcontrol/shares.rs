//! A limit that no single client can use up.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_authz::Identity;
use parking_lot::Mutex;

const SERVICE_ACCOUNT: &str = "system:serviceaccount:";

/// Returns the client that a user counts as. The ServiceAccounts of a namespace are one client, because whoever can
/// use one can usually create more.
pub fn client_of(user: &Identity) -> &str {
    match user.user.rsplit_once(':') {
        Some((namespace, _)) if namespace.starts_with(SERVICE_ACCOUNT) => namespace,
        _ => &user.user,
    }
}

/// A counted resource, such as open watches. Beyond its first request, a client may hold no more than stays free, and
/// so at most half of it (Choudhury and Hahne's dynamic threshold).
pub struct Shares {
    total: usize,
    client_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    used: usize,
    by_client: BTreeMap<String, usize>,
}

/// A part of [`Shares`], which is returned when this is dropped.
pub struct Share {
    shares: Arc<Shares>,
    client: Option<String>,
    amount: usize,
}

impl Shares {
    /// Creates a resource of `total` units, of which one client never gets more than `client_max`.
    pub fn new(total: usize, client_max: usize) -> Arc<Self> {
        Arc::new(Self {
            total,
            client_max,
            state: Mutex::default(),
        })
    }

    /// Takes `amount` units, unless that exceeds a limit. Without a client, only the total applies.
    pub fn try_take(self: &Arc<Self>, client: Option<&str>, amount: usize) -> Option<Share> {
        let mut state = self.state.lock();
        let free = (self.total - state.used).checked_sub(amount)?;
        if let Some(client) = client {
            let held = state.by_client.get(client).copied().unwrap_or(0);
            if held > 0 && held + amount > free.min(self.client_max) {
                return None;
            }
            state.by_client.insert(client.to_owned(), held + amount);
        }
        state.used += amount;
        Some(Share {
            shares: Arc::clone(self),
            client: client.map(str::to_owned),
            amount,
        })
    }

    /// Returns the number of units in use.
    pub fn used(&self) -> usize {
        self.state.lock().used
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut state = self.shares.state.lock();
        state.used -= self.amount;
        if let Some(client) = &self.client
            && let Some(held) = state.by_client.get_mut(client)
        {
            *held -= self.amount;
            if *held == 0 {
                state.by_client.remove(client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_leaves_as_much_as_it_takes() {
        let shares = Shares::new(100, 40);
        let all_of = |client| Vec::from_iter(std::iter::from_fn(|| shares.try_take(client, 1)));
        let held = [Some("a"), Some("b"), Some("c"), None].map(all_of);
        assert_eq!(held.each_ref().map(Vec::len), [40, 30, 15, 15]);
        assert!(shares.try_take(Some("d"), 1).is_none());
        drop(held);
        assert_eq!(shares.used(), 0);
        assert!(shares.state.lock().by_client.is_empty());
    }
}
