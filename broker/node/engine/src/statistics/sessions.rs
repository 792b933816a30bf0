//! Statistics of sessions, which their connections report on request.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use warren_model::ConnectionId;
use warren_session::{ConnectionState, SessionStatistics};

use crate::connections::{ConnectionCommand, Connections};
use crate::limits::{DESCRIBE_TIMEOUT, DESCRIPTION_LIFETIME};

/// Session statistics by connection.
pub(super) type Descriptions = HashMap<ConnectionId, Arc<SessionStatistics>>;

/// Caches the session statistics of connections. A report older than [`DESCRIPTION_LIFETIME`] is
/// requested again.
#[derive(Debug)]
pub(super) struct SessionCache {
    connections: Arc<Connections>,
    cache: Mutex<HashMap<ConnectionId, CachedSession>>,
    /// Held during requests. Other callers wait and then use the new reports.
    turn: tokio::sync::Mutex<()>,
}

/// The last report of a connection.
#[derive(Debug)]
struct CachedSession {
    requested_at: Instant,
    /// True if the connection replied to the last request.
    has_replied: bool,
    /// The last report, which may be older than the last request.
    statistics: Option<Arc<SessionStatistics>>,
}

impl CachedSession {
    /// Returns whether the cached report is still fresh. A report from the middle of a login never
    /// is, since it is about to change, unless the connection failed to reply: asking it again
    /// would delay every caller.
    fn is_recent(&self, now: Instant) -> bool {
        let starts = self.has_replied
            && self
                .statistics
                .as_ref()
                .is_some_and(|statistics| statistics.state == ConnectionState::Starting);
        !starts && now.duration_since(self.requested_at) < DESCRIPTION_LIFETIME
    }
}

impl SessionCache {
    pub(super) fn new(connections: Arc<Connections>) -> Self {
        Self {
            connections,
            cache: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
        }
    }

    /// Returns reports from the last [`DESCRIPTION_LIFETIME`], and requests the others. A
    /// connection that does not reply appears with its last report. Connections without any report
    /// are omitted.
    pub(super) async fn recent(&self, ids: impl IntoIterator<Item = ConnectionId>) -> Descriptions {
        let _turn = self.turn.lock().await;
        let (mut all, due) = self.cached(ids);
        all.extend(self.ask(due).await);
        all
    }

    /// Returns the cached reports, and the connections whose report is too old.
    fn cached(
        &self,
        ids: impl IntoIterator<Item = ConnectionId>,
    ) -> (Descriptions, Vec<ConnectionId>) {
        let now = Instant::now();
        let cache = self.cache();
        let mut all = Descriptions::new();
        let mut due = Vec::new();
        for id in ids {
            let cached = cache.get(&id);
            if let Some(statistics) = cached.and_then(|cached| cached.statistics.as_ref()) {
                all.insert(id, Arc::clone(statistics));
            }
            if cached.is_none_or(|cached| !cached.is_recent(now)) {
                due.push(id);
            }
        }
        (all, due)
    }

    /// Requests new reports. Connections that do not reply within [`DESCRIBE_TIMEOUT`] are omitted.
    pub(super) async fn ask(&self, ids: impl IntoIterator<Item = ConnectionId>) -> Descriptions {
        let begin = Instant::now();
        let requests = ids.into_iter().map(|id| {
            let (reply, answer) = oneshot::channel();
            self.connections
                .command(id, ConnectionCommand::Describe(reply));
            (id, answer)
        });
        let mut all = Descriptions::new();
        for (id, answer) in requests.collect::<Vec<_>>() {
            let statistics = match timeout_at(begin + DESCRIBE_TIMEOUT, answer).await {
                Ok(Ok(statistics)) => Some(Arc::new(statistics)),
                // The connection has closed.
                Ok(Err(_)) => continue,
                Err(_) => None,
            };
            let mut cache = self.cache();
            let cached = cache.entry(id).or_insert(CachedSession {
                requested_at: begin,
                has_replied: false,
                statistics: None,
            });
            cached.requested_at = begin;
            cached.has_replied = statistics.is_some();
            if let Some(statistics) = statistics {
                cached.statistics = Some(Arc::clone(&statistics));
                all.insert(id, statistics);
            }
        }
        all
    }

    /// Removes the reports of closed connections.
    pub(super) fn retain(&self, live: &HashSet<ConnectionId>) {
        self.cache().retain(|id, _| live.contains(id));
    }

    fn cache(&self) -> MutexGuard<'_, HashMap<ConnectionId, CachedSession>> {
        self.cache.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::net::{Ipv4Addr, SocketAddr};
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::time::{advance, pause};
    use warren_session::Client;

    use super::*;
    use crate::connections::ConnectionInbox;
    use crate::connections::info::ConnectionInfo;

    const LOCAL: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 5_672);

    fn connect(connections: &Connections, id: u64) -> (ConnectionId, ConnectionInbox) {
        let id = ConnectionId(id);
        (
            id,
            connections.insert(id, Some(Arc::new(ConnectionInfo::new(id, LOCAL, LOCAL, 0)))),
        )
    }

    /// Replies to each request with the report of an open connection, and counts the requests.
    async fn answers(mailbox: ConnectionInbox, count: Arc<AtomicUsize>) {
        loop {
            for order in poll_fn(|context| mailbox.commands.poll_take(context)).await {
                let ConnectionCommand::Describe(reply) = order else {
                    continue;
                };
                count.fetch_add(1, Ordering::Relaxed);
                let statistics = Client::new(
                    ConnectionId(1),
                    warren_model::Instant(0),
                    warren_session::SessionOptions::default(),
                )
                .statistics();
                let _ = reply.send(SessionStatistics {
                    state: ConnectionState::Running,
                    ..statistics
                });
            }
        }
    }

    #[tokio::test]
    async fn connection_gets_one_request_a_second_for_all_callers() {
        pause();
        let connections = Arc::new(Connections::default());
        let sessions = SessionCache::new(Arc::clone(&connections));
        let (id, mailbox) = connect(&connections, 1);
        let count = Arc::new(AtomicUsize::new(0));
        tokio::spawn(answers(mailbox, Arc::clone(&count)));
        let all = futures::future::join_all((0..100).map(|_| sessions.recent([id]))).await;
        assert!(all.iter().all(|answers| answers.contains_key(&id)));
        assert_eq!(count.load(Ordering::Relaxed), 1);
        advance(DESCRIPTION_LIFETIME).await;
        assert_eq!(sessions.recent([id]).await.len(), 1);
        assert_eq!(count.load(Ordering::Relaxed), 2);
        assert_eq!(
            sessions.ask([id]).await.len(),
            1,
            "`ask` always sends a request"
        );
        assert_eq!(count.load(Ordering::Relaxed), 3);
    }

    #[tokio::test]
    async fn unresponsive_connection_delays_only_one_caller() {
        pause();
        let connections = Arc::new(Connections::default());
        let sessions = SessionCache::new(Arc::clone(&connections));
        let (id, _mailbox) = connect(&connections, 1);
        let begin = Instant::now();
        let all = futures::future::join_all((0..100).map(|_| sessions.recent([id]))).await;
        assert!(all.iter().all(HashMap::is_empty));
        assert!(
            begin.elapsed() < DESCRIBE_TIMEOUT * 2,
            "{:?}",
            begin.elapsed()
        );
    }

    #[tokio::test]
    async fn connection_that_stops_responding_during_login_delays_only_one_caller() {
        pause();
        let connections = Arc::new(Connections::default());
        let sessions = SessionCache::new(Arc::clone(&connections));
        let (id, mailbox) = connect(&connections, 1);
        let has_replied = async {
            for order in poll_fn(|context| mailbox.commands.poll_take(context)).await {
                let ConnectionCommand::Describe(reply) = order else {
                    continue;
                };
                let _ = reply.send(
                    Client::new(
                        id,
                        warren_model::Instant(0),
                        warren_session::SessionOptions::default(),
                    )
                    .statistics(),
                );
            }
        };
        let (first, ()) = futures::future::join(sessions.recent([id]), has_replied).await;
        assert_eq!(first[&id].state, ConnectionState::Starting);
        let begin = Instant::now();
        let all = futures::future::join_all((0..100).map(|_| sessions.recent([id]))).await;
        assert!(
            all.iter().all(|answers| answers.contains_key(&id)),
            "its last report"
        );
        assert!(
            begin.elapsed() < DESCRIBE_TIMEOUT * 2,
            "{:?}",
            begin.elapsed()
        );
    }

    #[tokio::test]
    async fn reports_of_closed_connections_are_removed() {
        let connections = Arc::new(Connections::default());
        let sessions = SessionCache::new(Arc::clone(&connections));
        for id in 1..=10 {
            let (id, mailbox) = connect(&connections, id);
            let requests = sessions.ask([id]);
            let has_replied = async {
                for order in poll_fn(|context| mailbox.commands.poll_take(context)).await {
                    let ConnectionCommand::Describe(reply) = order else {
                        continue;
                    };
                    let _ = reply.send(
                        Client::new(
                            id,
                            warren_model::Instant(0),
                            warren_session::SessionOptions::default(),
                        )
                        .statistics(),
                    );
                }
            };
            assert_eq!(
                futures::future::join(requests, has_replied).await.0.len(),
                1
            );
            connections.remove(id);
        }
        assert_eq!(sessions.cache().len(), 10);
        sessions.retain(&HashSet::from([ConnectionId(3)]));
        assert_eq!(
            sessions.cache().keys().collect::<Vec<_>>(),
            [&ConnectionId(3)]
        );
    }
}
