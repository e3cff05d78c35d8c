//! The connections of other nodes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::Snapshot;
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::server::TlsStream;

use super::call::{Appended, Call};
use super::memory::Greeting;
use super::node::Group;
use super::thread::adopt;
use super::types::{from_vote, size, to_snapshot, to_vote};
use super::wire::{CONNECT_TIMEOUT, Description, Hello, PREAMBLE, Purpose, explain, receive, send};
use crate::server::refusals::Limit;
use crate::server::stats::Task;

/// How long a forwarded client waits for this node to begin serving, or to hand over.
const OPENING_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a heartbeat waits for the disk.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(10);

/// Serves a connection that begins with the preamble. Returns it if it carries the commands of a client, which needs
/// `has_room`. Any other gives up its `admission` once the other side has proved to be a node.
pub(crate) async fn accept<A>(
    group: &Arc<Group>,
    stream: TcpStream,
    admission: A,
    has_room: bool,
) -> Option<(TlsStream<TcpStream>, A)> {
    let from = stream.peer_addr().ok()?.ip();
    let (mut stream, hello, greeting) =
        match timeout(CONNECT_TIMEOUT, greet(group, stream)).await.ok()? {
            Ok(greeted) => greeted,
            Err(error) => {
                group.shards.stats.failures(Task::Peer).add(1);
                tracing::debug!(%from, %error, "refused a node");
                return None;
            }
        };
    let admission = matches!(hello.purpose, Purpose::Forward(_)).then_some(admission);
    if admission.is_some() && !has_room {
        let stats = &group.shards.stats;
        stats.failures(Task::Accept).add(1);
        let cause = "too many clients, with those of the other nodes: raise max-clients";
        stats.refusals.add(Limit::Clients, cause);
        let refusal = Err::<Description, _>(
            "it has reached max-clients, which counts the clients of all nodes",
        );
        return send(&mut stream, &refusal).await.ok().and(None);
    }
    let has_greeted = greeting.is_some();
    let answer = admit(group, &hello, greeting).await.map(|()| Description {
        node: group.node,
        founder: group.memory.founder(),
        peers: group.peers.clone(),
    });
    if has_greeted {
        let greeting = group.memory.greeting();
        send(&mut stream, &(&answer, greeting)).await.ok()?;
    } else {
        send(&mut stream, &answer).await.ok()?;
    }
    match answer.ok().and(Some(hello.purpose))? {
        Purpose::Describe => None,
        Purpose::Raft(_) => {
            // In a set, so that the task is cancelled with this future.
            let mut task = JoinSet::new();
            task.spawn_on(answer_calls(Arc::clone(group), stream), &group.raft_runtime);
            // An error means that the other node has disconnected, or this one has stopped.
            task.join_next().await.and(None)
        }
        Purpose::Forward(_) => Some((stream, admission?)),
    }
}

async fn greet(
    group: &Group,
    mut stream: TcpStream,
) -> io::Result<(TlsStream<TcpStream>, Hello, Option<Greeting>)> {
    let mut preamble = [0; 2];
    stream.read_exact(&mut preamble).await?;
    if preamble != PREAMBLE {
        return Err(io::Error::other("it has another version of the protocol"));
    }
    let mut stream = group.acceptor.accept(stream).await.map_err(explain)?;
    let (hello, greeting) = receive(&mut stream).await?;
    Ok((stream, hello, greeting))
}

async fn admit(group: &Group, hello: &Hello, greeting: Option<Greeting>) -> Result<(), String> {
    // Also a node that is refused proves that its group exists.
    let met = group.memory.meet(hello.founder, greeting).await;
    met.map_err(|error| error.to_string())?;
    let is_of_group = group.memory.founder() == hello.founder;
    if !is_of_group && matches!(hello.purpose, Purpose::Raft(_)) {
        group.memory.note_other_group();
    }
    group.dialer.settings.check(&hello.settings)?;
    let (Purpose::Raft(node) | Purpose::Forward(node)) = hello.purpose else {
        return Ok(());
    };
    if node != group.node {
        return Err(
            "it is not the member of that address: if it has a new data directory, use TENURE.GROUP REPLACE"
                .to_owned(),
        );
    }
    if !is_of_group {
        return Err("it is a node of another group of the same name".to_owned());
    }
    if matches!(hello.purpose, Purpose::Forward(_)) {
        let (mut leader, mut serving) = (group.leader.subscribe(), group.is_serving.subscribe());
        let decided = async {
            tokio::select! {
                _ = serving.wait_for(|it| *it) => {}
                _ = leader.wait_for(|it| it.as_ref().is_some_and(|it| it.node != group.node)) => {}
            }
        };
        let _ = timeout(OPENING_TIMEOUT, decided).await;
        if !*group.is_serving.borrow() {
            return Err(
                "it does not serve: a majority has to be connected and have room on its disks"
                    .to_owned(),
            );
        }
    }
    Ok(())
}

async fn answer_calls(group: Arc<Group>, mut stream: TlsStream<TcpStream>) -> io::Result<()> {
    adopt(stream.get_mut().0)?;
    let (mut reader, mut writer) = tokio::io::split(stream);
    loop {
        let (call, gossip) = receive(&mut reader).await?;
        group.memory.hear(&gossip.unwrap_or_default());
        tokio::select! {
            biased;
            answered = answer(&group, call, &mut writer) => answered?,
            // No call comes before the answer. So the other node has given up, while this one's disk is stuck.
            _ = reader.read_u8() => return Ok(()),
        }
    }
}

async fn answer(
    group: &Group,
    call: Call,
    stream: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    group.memory.permit(&call).await?;
    let raft = &group.raft;
    match call {
        Call::Append(request) => {
            group.hear(&request);
            // After its next rewrite, the leader sends a snapshot instead, which frees the whole log.
            let size = request.entries.iter().map(size).sum();
            if size > 0 && !group.log.fits(size) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let answer = raft.append_entries(request).await;
            reply(stream, answer.map(Appended::from)).await
        }
        Call::Heartbeat(request, offline) => {
            *group.links.offline.lock() = offline;
            group.hear(&request);
            // `openraft` answers only after all earlier entries are synced, so a slow disk would depose the leader. The
            // log's vote changes before this node supports another leader.
            let vote = to_vote(&request.vote);
            let is_following = async {
                sleep(HEARTBEAT_TIMEOUT).await;
                group.log.state().vote == Some(vote)
            };
            let answer = tokio::select! {
                answer = raft.append_entries(request) => answer.map(Appended::from),
                true = is_following => Ok(Appended::All),
            };
            let (is_low, gossip) = (group.is_low_on_disk(), group.memory.gossip());
            reply(stream, answer.map(|it| ((it, is_low), gossip))).await
        }
        Call::Vote(ballot) => {
            let request = ballot.request(group.log.state().vote.map(from_vote));
            reply(stream, raft.vote(request).await).await
        }
        Call::PreVote(ballot) => reply(stream, raft.pre_vote(ballot.request(None)).await).await,
        Call::Snapshot(vote, base) => {
            let snapshot = Snapshot {
                meta: to_snapshot(base)?,
                snapshot: (),
            };
            reply(stream, raft.install_full_snapshot(vote, snapshot).await).await
        }
        Call::Transfer(request) => reply(stream, raft.handle_transfer_leader(request).await).await,
        Call::Subscribers(query) => {
            let counts = group.shards.channels.answer(&query);
            send(stream, &counts.unwrap_or_default()).await
        }
    }
}

async fn reply(
    stream: &mut (impl AsyncWrite + Unpin),
    answer: Result<impl Serialize, impl ToString>,
) -> io::Result<()> {
    let answer = answer.map_err(|error| io::Error::other(error.to_string()))?;
    send(stream, &answer).await
}
