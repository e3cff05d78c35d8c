//! Asks the other nodes for this one's stored progress, and decides whether it may stand for
//! election.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::member::RaftMember;
use super::rejoin::log_end;
use super::timing::within;
use super::types::stored_members;

const ASK_INTERVAL: Duration = Duration::from_millis(100);
const REVIEW_INTERVAL: Duration = Duration::from_millis(50);

/// Never returns.
pub(super) async fn track_eligibility(member: &RaftMember) {
    // Once Raft has answered, its metrics have the members.
    let _ = member.raft.is_initialized().await;
    note_members(member);
    tokio::join!(keep_asking(member), keep_reviewing(member));
}

fn note_members(member: &RaftMember) {
    let (at, members) = stored_members(&member.members());
    member.history.set_members(log_end(at), members);
}

async fn ask(member: &RaftMember) {
    let addresses = member.history.nodes_to_ask();
    join_all(
        addresses
            .iter()
            .map(|address| member.dialer.describe(address)),
    )
    .await;
}

async fn keep_asking(member: &RaftMember) {
    if member.history.is_only_voter() {
        // An old copy may be from before the group has grown. Then the other nodes call within an
        // election.
        sleep(member.timing.contact()).await;
    }
    // The node takes no part in Raft until all members have answered or failed, but for this time
    // at most.
    within(Instant::now(), || member.timing.answer(), ask(member)).await;
    member.history.has_greeted.send_replace(true);
    loop {
        sleep(ASK_INTERVAL).await;
        ask(member).await;
    }
}

async fn keep_reviewing(member: &RaftMember) {
    let mut leaving = member.is_leaving.subscribe();
    loop {
        note_members(member);
        let stands = member.history.review() && !*leaving.borrow_and_update();
        member.may_campaign.store(stands, Ordering::Relaxed);
        let now = Instant::now();
        if member.history.skip.is_owed() && member.vouches_for_tokens() {
            member.history.skip.note_vouched(now);
        }
        member.history.skip.settle().await;
        let _ = timeout(REVIEW_INTERVAL, leaving.changed()).await;
    }
}
