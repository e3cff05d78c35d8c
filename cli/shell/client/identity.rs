//! Refuses a list of addresses that leads to independent servers, each of which would grant the
//! same lock.
//!
//! A single server is refused in any list, so that does not depend on which servers are up. Two
//! groups or clusters are refused whenever both reply.

use std::cell::OnceCell;

use redis_protocol::resp2::types::OwnedFrame as Frame;

use super::connection::Connection;
use super::failure::Failure;

/// The ID of each single server.
const SINGLE: &str = "single";

/// The ID of the group or cluster that has replied first.
#[derive(Default)]
pub(super) struct Identity(OnceCell<String>);

impl Identity {
    /// Fails unless the node at that connection belongs to it.
    pub(super) async fn check(&self, connection: &mut Connection) -> Result<(), Failure> {
        let info = match connection.call(&[b"INFO", b"server"]).await? {
            Frame::BulkString(info) => String::from_utf8_lossy(&info).into_owned(),
            Frame::Error(error) => return Err(Failure::reply(&error)),
            _ => return Err(Failure::unexpected()),
        };
        let id = info
            .lines()
            .find_map(|line| line.strip_prefix("tenure_id:"));
        match id.ok_or_else(Failure::unexpected)? {
            "" => Err(Failure::transient("the node is in no group")),
            id if id != SINGLE && self.0.get_or_init(|| id.to_owned()) == id => Ok(()),
            _ => Err(Failure::independent()),
        }
    }
}
