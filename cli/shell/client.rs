//! A client of one server, group or cluster. It sends one request at a time, and changes the node
//! when one fails.

mod connection;
mod failure;
mod identity;
mod nodes;
mod options;
mod tls;

use std::io;
use std::time::Duration;

use futures_util::future::join_all;
pub(super) use redis_protocol::resp2::types::OwnedFrame as Frame;

use self::connection::{Connection, Connector};
pub(super) use self::failure::Failure;
use self::identity::Identity;
pub(super) use self::nodes::Node;
pub(super) use self::options::{Endpoint, Options};

/// The timeout of a request that does not wait. A group delays requests for up to 3 s during an
/// election.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before a request is retried.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The shortest time for which a connection is tried. The server may have been started just before.
pub(super) const CONNECT_PERIOD: Duration = Duration::from_secs(1);
/// How long a group or cluster may take for a failover, or a server for a restart.
pub(super) const FAILOVER_PERIOD: Duration = Duration::from_secs(10);

/// Nodes may redirect to each other while a shard moves.
const MAX_REDIRECTS: usize = 5;

pub(super) struct Client {
    connector: Connector,
    /// The addresses that the user has given, then those that servers have named.
    endpoints: Vec<Endpoint>,
    /// `None` if the user has given one address.
    identity: Option<Identity>,
    /// The index of the endpoint for the next request.
    current: usize,
    /// `None` during a request, so that a cancelled request closes its connection.
    connection: Option<Connection>,
    has_connected: bool,
    /// The number of failures since the last success.
    failures: usize,
}

impl Client {
    /// Reads the files that the options name. It does not connect yet.
    pub(super) fn new(options: &Options) -> io::Result<Self> {
        let endpoints = options.endpoints();
        let has_several = endpoints.windows(2).any(|pair| pair[0] != pair[1]);
        Ok(Self {
            connector: Connector::new(options)?,
            endpoints,
            identity: has_several.then(Identity::default),
            current: 0,
            connection: None,
            has_connected: false,
            failures: 0,
        })
    }

    /// Fails if the addresses lead to independent servers. Call it before the first request.
    ///
    /// A node that does not reply in time is checked when a request goes to it.
    pub(super) async fn check_servers(&self) -> Result<(), Failure> {
        // The first lookup of a name may take longer than a request.
        let hosts = self.endpoints.iter().filter_map(Endpoint::host);
        tenure::address::lookup::prepare(hosts.map(str::to_owned).collect()).await;
        if self.identity.is_none() {
            return Ok(());
        }
        let open = |endpoint| tokio::time::timeout(CONNECT_PERIOD, self.open(endpoint));
        let opened = join_all(self.endpoints.iter().map(open)).await;
        let mut failures = opened.into_iter().flatten().filter_map(Result::err);
        failures.find(Failure::is_independent).map_or(Ok(()), Err)
    }

    /// Whether a server has ever replied.
    pub(super) fn has_connected(&self) -> bool {
        self.has_connected
    }

    /// Whether each known node has been tried since the last success.
    pub(super) fn has_tried_all(&self) -> bool {
        self.failures >= self.endpoints.len()
    }

    /// Sends the next request to this node.
    pub(super) fn switch_to(&mut self, endpoint: Endpoint) {
        let index = self.learn(endpoint);
        if index != self.current {
            self.current = index;
            self.connection = None;
        }
    }

    /// Sends a request, and follows redirects. After a failure, the next request goes to the next
    /// node.
    ///
    /// # Cancel safety
    ///
    /// The connection is closed, which ends a wait in the server. The request may have run.
    pub(super) async fn call(
        &mut self,
        request: &[&[u8]],
        timeout: Duration,
    ) -> Result<Frame, Failure> {
        let reply = tokio::time::timeout(timeout, self.follow_redirects(request, false)).await;
        self.record(reply.unwrap_or_else(|_| Err(Failure::timeout())))
    }

    /// Like [`call`](Self::call), for a request that may wait in the server.
    ///
    /// It has no timeout, since a retried request would lose its position in the queue. Heartbeats
    /// on other connections detect a node that hangs.
    pub(super) async fn call_waiting(&mut self, request: &[&[u8]]) -> Result<Frame, Failure> {
        let reply = self.follow_redirects(request, true).await;
        self.record(reply)
    }

    /// The nodes of the group or cluster; none for a single server.
    pub(super) async fn nodes(&mut self) -> Result<Vec<Node>, Failure> {
        match self.call(nodes::REQUEST, TIMEOUT).await {
            Ok(reply) => Ok(nodes::parse(&reply)),
            Err(failure) if failure.text.contains(nodes::SINGLE_SERVER) => Ok(vec![]),
            Err(failure) => Err(failure),
        }
    }

    fn record(&mut self, reply: Result<Frame, Failure>) -> Result<Frame, Failure> {
        let Err(mut failure) = reply else {
            self.failures = 0;
            return reply;
        };
        failure.text = format!("{}: {}", self.endpoints[self.current], failure.text);
        // A node that refuses the login leaves no connection either.
        if failure.is_transient || self.connection.is_none() {
            self.connection = None;
            self.current = (self.current + 1) % self.endpoints.len();
            self.failures += 1;
        }
        Err(failure)
    }

    async fn follow_redirects(&mut self, request: &[&[u8]], waits: bool) -> Result<Frame, Failure> {
        for _ in 0..MAX_REDIRECTS {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => tokio::time::timeout(TIMEOUT, self.connect())
                    .await
                    .map_err(|_| Failure::timeout())??,
            };
            let reply = tokio::select! {
                biased;
                reply = connection.call(request) => reply?,
                failure = self.send_heartbeats(), if waits => return Err(failure),
            };
            self.connection = Some(connection);
            let Frame::Error(error) = reply else {
                return Ok(reply);
            };
            self.switch_to(nodes::redirect(&error).ok_or_else(|| Failure::reply(&error))?);
        }
        Err(Failure::transient("too many redirects"))
    }

    async fn open(&self, endpoint: &Endpoint) -> Result<Connection, Failure> {
        let mut connection = self.connector.open(endpoint).await?;
        self.connector.log_in(&mut connection).await?;
        if let Some(identity) = &self.identity {
            identity.check(&mut connection).await?;
        }
        Ok(connection)
    }

    /// Also learns the other nodes, so that one address is enough to follow a failover.
    async fn connect(&mut self) -> Result<Connection, Failure> {
        let mut connection = self.open(&self.endpoints[self.current]).await?;
        let reply = connection.call(nodes::REQUEST).await?;
        self.has_connected = true;
        for node in nodes::parse(&reply) {
            if !node.is_connected {
                self.learn(node.endpoint);
            }
        }
        Ok(connection)
    }

    /// Resolves when the current node fails to reply. An error reply, such as `NOAUTH`, is a sign
    /// of life.
    async fn send_heartbeats(&self) -> Failure {
        loop {
            tokio::time::sleep(TIMEOUT).await;
            let heartbeat = async {
                let mut connection = self.connector.open(&self.endpoints[self.current]).await?;
                connection.call(&[b"PING"]).await
            };
            // A node that refuses connections may be at its limit of clients. If it has died, the
            // request fails by itself.
            if tokio::time::timeout(TIMEOUT, heartbeat).await.is_err() {
                return Failure::timeout();
            }
        }
    }

    /// Returns the index of the endpoint.
    fn learn(&mut self, endpoint: Endpoint) -> usize {
        let known = self.endpoints.iter().position(|known| *known == endpoint);
        known.unwrap_or_else(|| {
            self.endpoints.push(endpoint);
            self.endpoints.len() - 1
        })
    }
}
