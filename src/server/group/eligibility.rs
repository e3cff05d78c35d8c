//! Asks the other nodes for this one's stored progress, and decides whether it may stand for
//! election.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::node::Group;
use super::rejoin::log_end;
use super::timing::within;
use super::types::stored_members;

const ASK_INTERVAL: Duration = Duration::from_millis(100);
const REVIEW_INTERVAL: Duration = Duration::from_millis(50);

/// Never returns.
pub(super) async fn track_eligibility(group: &Group) {
    // Once Raft has answered, its metrics have the members.
    let _ = group.raft.is_initialized().await;
    note_members(group);
    tokio::join!(keep_asking(group), keep_reviewing(group));
}

fn note_members(group: &Group) {
    let (at, members) = stored_members(&group.members());
    group.history.set_members(log_end(at), members);
}

async fn ask(group: &Group) {
    let addresses = group.history.nodes_to_ask();
    join_all(
        addresses
            .iter()
            .map(|address| group.dialer.describe(address)),
    )
    .await;
}

async fn keep_asking(group: &Group) {
    if group.history.is_only_voter() {
        // An old copy may be from before the group has grown. Then the other nodes call within an
        // election.
        sleep(group.timing.contact()).await;
    }
    // The node takes no part in Raft until all members have answered or failed, but for this time
    // at most.
    within(Instant::now(), || group.timing.answer(), ask(group)).await;
    group.history.has_greeted.send_replace(true);
    loop {
        sleep(ASK_INTERVAL).await;
        ask(group).await;
    }
}

async fn keep_reviewing(group: &Group) {
    let mut leaving = group.is_leaving.subscribe();
    loop {
        note_members(group);
        let stands = group.history.review() && !*leaving.borrow_and_update();
        group.may_campaign.store(stands, Ordering::Relaxed);
        let now = Instant::now();
        if group.history.skip.is_owed() && group.vouches_for_tokens() {
            group.history.skip.note_vouched(now);
        }
        group.history.skip.settle().await;
        let _ = timeout(REVIEW_INTERVAL, leaving.changed()).await;
    }
}
