//! The protocol of an operator's calls, and the member's side of it.
//!
//! A connection has the [`PREAMBLE`], the handshake of the network, one [`AdminRequest`], and its
//! [`AdminAnswer`]. The frames are those of `raft/wire.rs`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::service::GroupService;
use crate::raft::wire::{self, send};
use crate::raft::{self, MemberChange, Status};

/// A first byte beside that of the members, and the version of this protocol.
pub(super) const PREAMBLE: [u8; 2] = [wire::PREAMBLE[0] + 1, 1];
/// For a handshake, and for an answer that needs no commit.
pub(super) const SHORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The first bytes of TLS read as a larger length than this, and no message has it.
const LARGEST_FRAME: u32 = 64 << 10;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum AdminRequest {
    Status,
    Change(MemberChange),
    HandOver(Option<String>),
    /// That node has the address of a member which has lost its disk, and asks for its place.
    Succeed {
        node: u64,
        address: String,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum AdminAnswer {
    /// Also the answer of a member that does not lead, to any request.
    Status(Box<Status>),
    Changed(Result<(), String>),
}

pub(super) async fn receive<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<T> {
    let length = stream.read_u32_le().await?;
    if length > LARGEST_FRAME {
        let reason = "it is another kind of server";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    wire::receive(&mut length.to_le_bytes().as_slice().chain(stream)).await
}

/// Serves a connection of a member or an operator.
pub(super) async fn accept(
    shared: Arc<GroupService>,
    first: u8,
    socket: TcpStream,
    admission: Box<dyn Send>,
) {
    if first == PREAMBLE[0] {
        // An error means that the other side has gone, or is a stranger.
        _ = serve(&shared, socket, admission).await;
    } else {
        raft::accept(shared, socket, admission).await;
    }
}

async fn serve(
    shared: &GroupService,
    mut socket: TcpStream,
    admission: Box<dyn Send>,
) -> io::Result<()> {
    let greeted = async {
        let mut preamble = [0; 2];
        socket.read_exact(&mut preamble).await?;
        if preamble != PREAMBLE {
            return Err(io::Error::from(io::ErrorKind::InvalidData));
        }
        let mut stream = shared.network.handshake().accept(socket).await?;
        let request = receive(&mut stream).await?;
        Ok((stream, request))
    };
    let (mut stream, request) = timeout(shared.timing.connect(), greeted).await??;
    drop(admission);
    send(&mut stream, &answer(shared, request).await).await
}

async fn answer(shared: &GroupService, request: AdminRequest) -> AdminAnswer {
    let status = || AdminAnswer::Status(Box::new(shared.status()));
    match request {
        AdminRequest::Status => status(),
        _ if shared.serving.borrow().is_none() => status(),
        AdminRequest::HandOver(to) => AdminAnswer::Changed(raft::transfer(shared, to).await),
        AdminRequest::Succeed { node, address } => {
            // A new member must not add itself: the operator may be replacing another one by it.
            let members = raft::members_at(shared, &address).await;
            if members.iter().all(|member| *member == node) {
                return AdminAnswer::Changed(Err(format!(
                    "{address} is no other member's address"
                )));
            }
            let change = MemberChange {
                remove: Some(address.clone()),
                add: Some(address),
            };
            AdminAnswer::Changed(raft::change(Arc::clone(&shared.member), change).await)
        }
        AdminRequest::Change(change) => {
            // Without a hand-over, the others would wait for an election.
            if removes_leader(shared, &change).await && raft::transfer(shared, None).await.is_ok() {
                return status();
            }
            AdminAnswer::Changed(raft::change(Arc::clone(&shared.member), change).await)
        }
    }
}

async fn removes_leader(shared: &GroupService, change: &MemberChange) -> bool {
    match &change.remove {
        Some(old) if change.add != change.remove => {
            raft::members_at(shared, old).await.contains(&shared.node)
        }
        _ => false,
    }
}
