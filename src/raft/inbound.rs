//! The connections of other nodes.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use openraft::Snapshot;
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::call::{Appended, RaftCall};
use super::member::RaftMember;
use super::observer::RaftTask;
use super::pings::carry;
use super::pipes::Pipes;
use super::service::RaftService;
use super::thread::adopt;
use super::timing::within;
use super::types::{from_vote, size, to_snapshot, to_vote};
use super::wire::{
    Description, DialPurpose, Hello, Introduction, PREAMBLE, check_settings, receive, send,
};
use crate::secret::tls::stream::PeerStream;

/// How long a heartbeat waits for the disk.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(10);

/// The nodes of other versions are logged at this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Serves a connection that begins with the preamble. It gives up its `admission` once the other
/// side has proved to be a node.
pub(crate) async fn accept<A>(
    service: Arc<dyn RaftService>,
    stream: TcpStream,
    admission: A,
) -> Option<()> {
    let member: &RaftMember = &service;
    let from = stream.peer_addr().ok()?.ip();
    let greeted = within(
        Instant::now(),
        || member.timing.connect(),
        greet(member, stream, from),
    );
    let (mut stream, hello, caller) = match greeted.await? {
        Ok(greeted) => greeted,
        Err(error) => {
            member.observer.count(RaftTask::Peer);
            tracing::debug!(%from, %error, "refused a node");
            return None;
        }
    };
    drop(admission);
    let (node, pipes_of) = (caller.greeting.node, caller.pipes_of);
    let answer = admit(member, &hello, caller).await.map(|()| Description {
        node: member.node,
        founder: member.history.founder(),
        peers: member.peers.clone(),
        may_found: service.may_found(),
    });
    // Before the answer: the caller then knows that the pipes of its last connection are closed.
    let pipes = pipes_of
        .filter(|_| answer.is_ok())
        .map(|process| (node, replace_pipes(member, process)));
    let introduction = member.dialer.introduction(None);
    send(&mut stream, &(&answer, introduction)).await.ok()?;
    if let (Ok(_), DialPurpose::Raft(_)) = (answer, hello.purpose) {
        // In a set, so that the task is cancelled with this future.
        let mut task = JoinSet::new();
        task.spawn_on(
            serve(Arc::clone(&service), stream, pipes),
            &member.raft_runtime,
        );
        // An error means that the other node has disconnected, or this one has stopped.
        task.join_next().await;
    }
    Some(())
}

async fn greet(
    member: &RaftMember,
    mut stream: TcpStream,
    from: IpAddr,
) -> io::Result<(Box<dyn PeerStream>, Hello, Introduction)> {
    let mut preamble = [0; 2];
    stream.read_exact(&mut preamble).await?;
    if preamble != PREAMBLE {
        warn_of_version(member, from);
        return Err(io::Error::other("it has another version of the protocol"));
    }
    let handshake = &member.dialer.handshake;
    let stream = handshake.accept(stream).await;
    let mut stream = stream.map_err(|error| handshake.explain(error))?;
    let (hello, introduction) = receive(&mut stream).await?;
    Ok((stream, hello, introduction))
}

/// The other side has proved nothing yet, so it must not fill the log.
fn warn_of_version(member: &RaftMember, from: IpAddr) {
    let mut warned = member.warned_of_version.lock();
    if warned.is_none_or(|at| at.elapsed() > LOG_INTERVAL) {
        *warned = Some(Instant::now());
        drop(warned);
        tracing::warn!(
            "refused a node at {from}, which has another version of the protocol: stop all nodes, \
             and then start them all with one version"
        );
    }
}

async fn admit(member: &RaftMember, hello: &Hello, caller: Introduction) -> Result<(), String> {
    if hello.group != member.name {
        return Err(format!(
            "it is of the group {:?}: check the address and the name",
            member.name
        ));
    }
    // Also a node that is refused proves that its group exists.
    let met = member
        .history
        .on_greeting(hello.founder, caller.greeting)
        .await;
    met.map_err(|error| error.to_string())?;
    let is_of_group = member.history.founder() == hello.founder;
    if !is_of_group && matches!(hello.purpose, DialPurpose::Raft(_)) {
        member.history.note_other_group();
    }
    check_settings(&member.dialer.settings, &hello.settings)?;
    let DialPurpose::Raft(node) = hello.purpose else {
        return Ok(());
    };
    if node != member.node {
        let advice = member.advice.successor;
        return Err(format!("it is not the member of that address: {advice}"));
    }
    if !is_of_group {
        return Err("it is a node of another group of the same name".to_owned());
    }
    Ok(())
}

/// Closes the pipes of that process, and returns its new ones.
fn replace_pipes(member: &RaftMember, process: u64) -> Arc<Pipes> {
    let pipes = Arc::default();
    let mut accepted = member.accepted.lock();
    accepted.retain(|_, pipes| pipes.strong_count() > 0);
    let old = accepted.insert(process, Arc::downgrade(&pipes));
    // Under the lock, so that a third connection is not answered before this is done.
    if let Some(old) = old.and_then(|old| old.upgrade()) {
        old.close();
    }
    pipes
}

async fn serve(
    member: Arc<dyn RaftService>,
    mut stream: Box<dyn PeerStream>,
    pipes: Option<(u64, Arc<Pipes>)>,
) -> io::Result<()> {
    adopt(stream.socket())?;
    if let Some((node, pipes)) = pipes {
        return Err(carry(&*member, node, &pipes, stream, false).await);
    }
    let (mut reader, mut writer) = tokio::io::split(stream);
    loop {
        let call = receive(&mut reader).await?;
        if let RaftCall::Heartbeat(_, gossip) = &call {
            member.history.merge_gossip(gossip);
        }
        tokio::select! {
            biased;
            answered = answer(&*member, call, &mut writer) => answered?,
            // No call comes before the answer. So the other node has given up, while this one's
            // disk is stuck.
            _ = reader.read_u8() => return Ok(()),
        }
    }
}

async fn answer(
    member: &dyn RaftService,
    call: RaftCall,
    stream: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    member.history.permit(&call).await?;
    let raft = &member.raft;
    match call {
        RaftCall::Append(request) => {
            member.on_leader_call(&request);
            // After its next rewrite, the leader sends a snapshot instead, which frees the whole
            // log.
            let size = request.entries.iter().map(size).sum();
            if size > 0 && !member.log.fits(size) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let answer = raft.append_entries(request).await;
            reply(stream, answer.map(Appended::from)).await
        }
        RaftCall::Heartbeat(request, _) => {
            member.on_leader_call(&request);
            // `openraft` answers only after all earlier entries are synced, so a slow disk would
            // depose the leader. The log's vote changes before this node supports another leader.
            let vote = to_vote(&request.vote);
            let is_following = async {
                sleep(HEARTBEAT_TIMEOUT).await;
                member.log.state().vote == Some(vote)
            };
            let answer = tokio::select! {
                answer = raft.append_entries(request) => answer.map(Appended::from),
                true = is_following => Ok(Appended::All),
            };
            let is_low = member.is_low_on_disk();
            let gossip = member.history.gossip();
            reply(stream, answer.map(|answer| ((answer, is_low), gossip))).await
        }
        RaftCall::Vote(ballot) => {
            let request = ballot.request(
                member.log.state().vote.map(from_vote),
                member.misses_leader(),
            );
            reply(stream, raft.vote(request).await).await
        }
        RaftCall::PreVote(ballot) => {
            let answer = raft.pre_vote(ballot.request(None, false)).await;
            if answer.as_ref().is_ok_and(|answer| answer.vote_granted) {
                *member.pre_voted.lock() = Some(Instant::now());
            }
            reply(stream, answer).await
        }
        RaftCall::Snapshot(vote, base) => {
            let snapshot = Snapshot {
                meta: to_snapshot(base)?,
                snapshot: (),
            };
            reply(stream, raft.install_full_snapshot(vote, snapshot).await).await
        }
        RaftCall::Transfer(request) => {
            reply(stream, raft.handle_transfer_leader(request).await).await
        }
        RaftCall::Query(query) => send(stream, &member.answer(&query)).await,
    }
}

async fn reply(
    stream: &mut (impl AsyncWrite + Unpin),
    answer: Result<impl Serialize, impl ToString>,
) -> io::Result<()> {
    let answer = answer.map_err(|error| io::Error::other(error.to_string()))?;
    send(stream, &answer).await
}
