//! What a connection charges to the memory budget.

use std::sync::Arc;

use warren_budget::{Account, Budget, Charge, Class, Owner, SMALL_OWNER_BYTES, Usage};
use warren_session::Client;

/// Estimated memory of an idle connection.
const CONNECTION_BYTES: u64 = 10 << 10;

/// Estimated memory of an idle channel.
pub(super) const CHANNEL_BYTES: u64 = 600;

/// Memory of a consumer in its session and its queue.
pub(super) const CONSUMER_BYTES: u64 = 800;

/// Number of copies kept of client properties and consumer arguments: in the session, the queue and
/// the statistics.
const TABLE_COPIES: u64 = 3;

/// The charges of a connection that has logged in.
pub(super) struct ConnectionMemory {
    /// The account of all connections of this user in this virtual host.
    owner: Arc<Account>,
    /// The connection itself, with its channels and consumers.
    objects: Charge,
    pub(super) incomplete: Charge,
    pub(super) unprocessed: Charge,
    /// The buffer of frames that the socket hasn't accepted.
    pub(super) unsent: Charge,
    /// Deliveries that wait for the prefetch limit of a channel.
    pub(super) deferred: Charge,
}

impl ConnectionMemory {
    /// Charges a new connection, including the `tls_bytes` that its client could fill. Those can't be
    /// refused later, because the node needs a whole TLS record to read an acknowledgement.
    ///
    /// # Errors
    /// There is no memory for it. The error is meant for the client.
    pub(super) fn open(budget: &Budget, owner: Owner, tls_bytes: u64) -> Result<Self, String> {
        let owner = budget.account(owner);
        let account = owner.child();
        let mut memory = Self {
            owner,
            objects: account.charge(Class::Connections, 0),
            incomplete: account.charge(Class::IncompleteInput, 0),
            unprocessed: account.charge(Class::UnprocessedInput, 0),
            unsent: account.charge(Class::Output, 0),
            deferred: account.charge(Class::Output, 0),
        };
        let bytes = CONNECTION_BYTES + tls_bytes;
        memory.grow_objects(budget, bytes, |usage| bytes <= usage.room())?;
        Ok(memory)
    }

    pub(super) fn account(&self) -> &Arc<Account> {
        self.objects.account()
    }

    /// Charges `bytes` for a new channel or consumer. These may overshoot the class a little, so that
    /// open connections keep working after new ones are refused.
    ///
    /// # Errors
    /// There is no memory for it. The error is meant for the client.
    pub(super) fn add_object(&mut self, budget: &Budget, bytes: u64) -> Result<(), String> {
        self.grow_objects(budget, bytes, |usage| {
            usage.charged + bytes <= usage.capacity + usage.ceiling / 8
        })
    }

    fn grow_objects(
        &mut self,
        budget: &Budget,
        bytes: u64,
        fits: impl FnOnce(Usage) -> bool,
    ) -> Result<(), String> {
        let own = self.owner.charged(Class::Connections);
        if budget.try_grow_if(&mut self.objects, bytes, |usage| {
            own < SMALL_OWNER_BYTES || fits(usage)
        }) {
            return Ok(());
        }
        Err(format!(
            "the node has no memory for more connections, channels or consumers, and this user's already take {own} bytes; \
             close some, or increase the memory limit"
        ))
    }

    /// Adjusts the charge to the channels, consumers and tables that `client` now has.
    pub(super) fn record_objects(&mut self, client: &Client, tls_bytes: u64) {
        self.objects.set(
            CONNECTION_BYTES
                + tls_bytes
                + client.channel_count() as u64 * CHANNEL_BYTES
                + client.consumer_count() as u64 * CONSUMER_BYTES
                + client.client_table_bytes() as u64 * TABLE_COPIES,
        );
    }
}

#[cfg(test)]
mod tests {
    use warren_budget::MemoryLevel;
    use warren_net::limits::TLS_SESSION_MEMORY;

    use super::*;

    /// Opens TLS connections for `user` until one is refused.
    fn open_all(budget: &Budget, user: &str) -> Vec<ConnectionMemory> {
        let owner = Owner {
            vhost: "/".into(),
            user: Some(user.into()),
        };
        std::iter::from_fn(|| {
            ConnectionMemory::open(budget, owner.clone(), TLS_SESSION_MEMORY).ok()
        })
        .collect()
    }

    #[test]
    fn connection_leak_does_not_lock_out_other_users() {
        let budget = Budget::default();
        budget.set_level(MemoryLevel::empty(1 << 30));
        let mut leaked = open_all(&budget, "leaky");
        assert!((5_000..6_000).contains(&leaked.len()), "{}", leaked.len());
        assert_eq!(open_all(&budget, "worker").len(), 18);
        let channels = std::iter::from_fn(|| leaked[0].add_object(&budget, CHANNEL_BYTES).ok());
        assert!((10_000..100_000).contains(&channels.count()));
    }
}
