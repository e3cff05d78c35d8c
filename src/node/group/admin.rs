//! The operator's calls, and their client.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::error::GroupError;
use super::requests::{AdminAnswer, AdminRequest, PREAMBLE, SHORT_TIMEOUT, receive};
use super::service::GroupService;
use crate::node::network::{Network, NetworkError, NetworkThreads, Pending, check_addresses};
use crate::raft::wire::send;
use crate::raft::{BUSY, CHANGE_TIMEOUT, MemberChange, Role, Status};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Shows and changes the members of a group while it serves. `tenure group` has the same calls.
///
/// Each call finds the leader, and waits for one up to the network's
/// [`connect_timeout`](Network::connect_timeout). The leader makes one change at a time, and
/// refuses one after which no majority would be online. A change that was interrupted can be
/// repeated.
///
/// # Errors
///
/// A change fails with [`GroupError::NotChanged`], [`GroupError::NoLeader`] or
/// [`GroupError::Network`].
///
/// ```no_run
/// use tenure::node::group::Admin;
/// use tenure::node::network::{Network, Security};
///
/// let network = Network::new(Security::secret(std::env::var("SECRET")?)?);
/// let admin = Admin::new(&network, ["db-1:7000", "db-2:7000"])?;
/// admin.replace("db-3:7000", "db-4:7000").wait()?; // or `.await`
/// assert_eq!(admin.status().wait()?.members.len(), 3);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Admin {
    client: AdminClient,
    threads: Arc<NetworkThreads>,
}

impl Admin {
    /// For the group of the members at these addresses. One that works is enough. It starts a
    /// thread, and connects only for a call.
    ///
    /// # Errors
    ///
    /// [`GroupError::Network`] if an address is invalid, and [`GroupError::BadOption`] if there is
    /// none.
    pub fn new(
        network: &Network,
        addresses: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Self, GroupError> {
        let addresses = check_addresses(addresses)?;
        if addresses.is_empty() {
            let reason = "give the address of one member or more";
            return Err(GroupError::BadOption { reason });
        }
        Ok(Self {
            client: AdminClient::new(network, addresses.iter().map(ToString::to_string)),
            threads: network.start_thread()?,
        })
    }

    pub(super) fn of(shared: &GroupService) -> Self {
        let members = shared.addresses().into_iter().map(|(_, address)| address);
        Self {
            client: AdminClient::new(&shared.network, members.chain(shared.peers.clone())),
            threads: Arc::clone(shared.listener.threads()),
        }
    }

    /// The state of the group as its leader sees it. Without a leader, it is that of the member
    /// with the longest log.
    ///
    /// # Errors
    ///
    /// [`GroupError::Network`] if no member answers.
    pub fn status(&self) -> Pending<Status, GroupError> {
        let client = self.client.clone();
        self.threads
            .run(async move { Ok(client.find_leader().await?.1) })
    }

    /// Adds the member at that address. Start it first, with an empty directory. It gets its vote
    /// when it has caught up, and the answer comes then.
    pub fn add(&self, address: &str) -> Pending<(), GroupError> {
        self.change(None, Some(address))
    }

    /// Removes a member, even a dead one. Then stop it, and delete its directory.
    pub fn remove(&self, address: &str) -> Pending<(), GroupError> {
        self.change(Some(address), None)
    }

    /// Adds one member and removes another in one step, so that the group keeps its size.
    pub fn replace(&self, old: &str, new: &str) -> Pending<(), GroupError> {
        self.change(Some(old), Some(new))
    }

    /// Makes the member at that address the leader, or with `None` the fittest other one.
    pub fn hand_over(&self, to: Option<&str>) -> Pending<(), GroupError> {
        self.run(check(to).map(AdminRequest::HandOver))
    }

    fn change(&self, remove: Option<&str>, add: Option<&str>) -> Pending<(), GroupError> {
        let change = || {
            Ok(MemberChange {
                remove: check(remove)?,
                add: check(add)?,
            })
        };
        self.run(change().map(AdminRequest::Change))
    }

    fn run(&self, request: Result<AdminRequest, GroupError>) -> Pending<(), GroupError> {
        let client = self.client.clone();
        self.threads
            .run(async move { client.ask_leader(&request?).await })
    }
}

fn check(address: Option<&str>) -> Result<Option<String>, GroupError> {
    Ok(check_addresses(address)?.first().map(ToString::to_string))
}

impl fmt::Debug for Admin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admin")
            .field("addresses", &self.client.addresses)
            .finish_non_exhaustive()
    }
}

#[derive(Clone)]
pub(super) struct AdminClient {
    network: Network,
    addresses: Vec<String>,
    /// The members that the last leader has named. The given ones may all have been replaced.
    members: Arc<Mutex<Vec<String>>>,
}

impl AdminClient {
    pub(super) fn new(network: &Network, addresses: impl IntoIterator<Item = String>) -> Self {
        let mut addresses: Vec<_> = addresses.into_iter().collect();
        addresses.sort_unstable();
        addresses.dedup();
        Self {
            network: network.clone(),
            addresses,
            members: Arc::default(),
        }
    }

    async fn ask(&self, address: &str, request: &AdminRequest) -> io::Result<AdminAnswer> {
        let asked = async {
            let mut stream = self.network.visit(address, &PREAMBLE).await?;
            send(&mut stream, request).await?;
            receive(&mut stream).await
        };
        let limit = match request {
            AdminRequest::Status => SHORT_TIMEOUT.max(self.network.timeout_to_connect() / 2),
            _ => CHANGE_TIMEOUT + 10 * SHORT_TIMEOUT,
        };
        let answer = timeout(limit, asked).await?;
        answer.map_err(|error| self.network.handshake().explain(error))
    }

    pub(super) async fn status_of(
        &self,
        address: String,
    ) -> Result<(String, Status), NetworkError> {
        match self.ask(&address, &AdminRequest::Status).await {
            Ok(AdminAnswer::Status(status)) => Ok((address, *status)),
            Ok(AdminAnswer::Changed(_)) => Err(NetworkError::Protocol { address }),
            Err(cause) if cause.kind() == io::ErrorKind::InvalidData => {
                Err(NetworkError::Refused {
                    address,
                    cause: Arc::new(cause),
                })
            }
            Err(cause) => Err(NetworkError::Unreachable {
                address,
                cause: Arc::new(cause),
            }),
        }
    }

    /// The address and the status of the leader, or else of the member with the longest log. It
    /// asks all members that it hears of at once, since a hung one takes a timeout.
    pub(super) async fn find_leader(&self) -> Result<(String, Status), NetworkError> {
        let mut known = self.members.lock().clone();
        known.retain(|member| !self.addresses.contains(member));
        known.extend_from_slice(&self.addresses);
        let mut answers: FuturesUnordered<_> = known
            .iter()
            .map(|address| self.status_of(address.clone()))
            .collect();
        let mut best = Err(NetworkError::Stopped);
        while let Some(answer) = answers.next().await {
            if let Ok((_, status)) = &answer {
                if status.role == Role::Leader {
                    let members = status.members.iter().map(|member| member.address.clone());
                    *self.members.lock() = members.collect();
                    return answer;
                }
                for member in &status.members {
                    if !known.contains(&member.address) {
                        known.push(member.address.clone());
                        answers.push(self.status_of(member.address.clone()));
                    }
                }
            }
            // A refusal says more than a member that is down.
            let rank = |answer: &Result<(_, Status), _>| match answer {
                Ok((_, status)) => (2, status.last_entry),
                Err(NetworkError::Refused { .. }) => (1, 0),
                Err(_) => (0, 0),
            };
            if rank(&answer) >= rank(&best) {
                best = answer;
            }
        }
        best
    }

    pub(super) async fn ask_leader(&self, request: &AdminRequest) -> Result<(), GroupError> {
        let start = Instant::now();
        loop {
            let error = match self.find_leader().await {
                Ok((address, status)) if status.role == Role::Leader => {
                    match self.ask(&address, request).await {
                        // Members that have lost their disks ask for changes too.
                        Ok(AdminAnswer::Changed(Err(reason))) if reason == BUSY => {
                            GroupError::NotChanged { reason }
                        }
                        Ok(AdminAnswer::Changed(changed)) => {
                            return changed.map_err(|reason| GroupError::NotChanged { reason });
                        }
                        // It has yet to serve, or has just handed over.
                        Ok(AdminAnswer::Status(_)) => GroupError::NoLeader { cause: None },
                        Err(error) => {
                            let reason = format!(
                                "the change may be unfinished: look at the status, and repeat it: \
                                 {address}: {error}"
                            );
                            return Err(GroupError::NotChanged { reason });
                        }
                    }
                }
                Ok((_, status)) => GroupError::NoLeader {
                    cause: status.waiting,
                },
                Err(error @ NetworkError::Refused { .. }) => return Err(error.into()),
                Err(error) => error.into(),
            };
            if start.elapsed() > self.network.timeout_to_connect() {
                return Err(error);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}
