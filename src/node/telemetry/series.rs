//! The name, kind, label and description of each metric. Each also has the label `node`.
//!
//! The lock server has metrics of its own, so each name here begins with a part of a node.
//!
//! No label has a key, a shard or a log, so all nodes have the same series. A member of a group
//! also has those of `tenure_group_`. Nodes with one label add up, but for their commit lag. A node
//! that is dropped takes its share out of each gauge.
//!
//! The commit times, the lag and the pending requests are sampled once a second, by the driver or
//! by `advance`. So the lag may be up to a second too low. A follower reports no lag.

#[cfg(feature = "metrics")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MetricKind {
    Counter,
    Gauge,
    Histogram,
}

/// A metric. It is in seconds if its name says so, and a count otherwise.
#[cfg(feature = "metrics")]
pub(super) struct Metric {
    pub(super) kind: MetricKind,
    pub(super) name: &'static str,
    pub(super) description: &'static str,
    /// For each of its series, the name and the value of the further label, if it has one.
    pub(super) series: &'static [&'static [(&'static str, &'static str)]],
}

/// Whether only a member of a group has that metric.
pub(super) fn is_of_group(name: &str) -> bool {
    name.starts_with("tenure_group_")
}

/// Whether each node has that metric.
pub(super) fn is_of_node(name: &str) -> bool {
    !is_of_group(name) && (cfg!(feature = "network") || !name.starts_with("tenure_network_"))
}

/// Defines [`Series`] and `METRICS`, which lists them in the same order.
macro_rules! metrics {
    ($(
        $kind:ident $name:literal $description:literal
        { $($series:ident $(($label:ident = $value:literal))?),+ $(,)? }
    )+) => {
        /// A metric with one value for each label.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[cfg_attr(not(feature = "group"), allow(dead_code, reason = "some need a feature"))]
        pub(super) enum Series {
            $($($series,)+)+
        }

        impl Series {
            /// The value of its further label, or nothing. Events use the same words.
            pub(super) fn label(self) -> &'static str {
                match self {
                    $($(Self::$series => concat!($($value)?),)+)+
                }
            }
        }

        #[cfg(feature = "metrics")]
        pub(super) const METRICS: &[Metric] = &[$(Metric {
            kind: MetricKind::$kind,
            name: $name,
            description: $description,
            series: &[$(&[$((stringify!($label), $value))?]),+],
        }),+];
    };
}

metrics! {
    Gauge "tenure_node_shards" "The shards on the node." {
        // An open shard grants only while the node has its term.
        OpenShards(state = "open"),
        FrozenShards(state = "frozen"),
    }
    Counter "tenure_node_moves_total" "Shards that a cluster or a log has moved." {
        Sent(kind = "sent"),
        Received(kind = "received"),
        // The move was called off after its target had accepted it.
        Cancelled(kind = "cancelled"),
        // A shard of a dead member.
        TakenOver(kind = "taken_over"),
        // This member has closed the shard, since its own registration in the store had ended.
        Lost(kind = "lost"),
    }
    Histogram "tenure_node_commit_seconds" "From the cut of a delta until it is applied." {
        CommitTime
    }
    Gauge "tenure_node_commit_lag_seconds" "The age of the oldest change that has not committed." {
        CommitLag
    }
    Gauge "tenure_node_pending_requests" "Requests that wait here for a lock or a commit." {
        PendingRequests
    }
    Counter "tenure_node_refusals_total" "Requests that came beyond the limit of pending ones." {
        // A request for a further lock.
        Refused(kind = "refused"),
        // Any other request, which its sender retries later. Each copy counts.
        Deferred(kind = "deferred"),
    }
    Counter "tenure_node_deadlocks_total" "Deadlocks whose victim has waited on the node." {
        Deadlocks
    }

    Gauge "tenure_log_replicas" "The node's replicas of logs." {
        Leaders(role = "leader"),
        // It waits for the commit of its claim.
        Candidates(role = "candidate"),
        Standbys(role = "standby"),
        Followers(role = "follower"),
    }
    Counter "tenure_log_leads_total" "Leads that the node has begun." {
        Leads
    }
    Counter "tenure_log_leads_ended_total" "Leads of the node that have ended." {
        // By a call of `deposed`, or a drop.
        Deposed(cause = "deposed"),
        // By another claim, or a snapshot.
        Displaced(cause = "displaced"),
        // Nothing has committed in time.
        TimedOut(cause = "timed_out"),
    }
    Counter "tenure_log_repeats_total" "Proposals that were handed out again." {
        Retries
    }

    // All are 0 after `leave` or a drop.
    Gauge "tenure_member_status" "1 for the status of the member, and 0 for the others." {
        Joined(status = "joined"),
        // It has no term, as when it can't reach the store.
        Rejoining(status = "rejoining"),
        // It has stopped for good. The event `member failed` has the reason.
        Failed(status = "failed"),
    }
    Counter "tenure_member_lapses_total" "Lapses of the member's term." {
        Lapses
    }
    Counter "tenure_member_evictions_total" "Evictions of any member that this member has seen." {
        Evictions
    }
    Gauge "tenure_member_cluster_size" "The members in the routes of this member." {
        Members
    }
    // Their owner is dead, or has yet to open them. A dead member counts as living for a term.
    Gauge "tenure_member_unserved_shards" "The shards in those routes that no member serves." {
        UnservedShards
    }
    Counter "tenure_member_store_errors_total" "Failed calls of the store." {
        StoreUnavailable(kind = "unavailable"),
        StoreRefused(kind = "refused"),
        SessionEnded(kind = "session_ended"),
        RolledBack(kind = "rolled_back"),
    }

    Counter "tenure_client_retries_total" "Requests that the coordinator has sent again." {
        // After silence. The copies that keep a waiter's place don't count.
        RetriesUnanswered(cause = "unanswered"),
        // A node did not serve the key.
        RetriesTurnedAway(cause = "turned_away"),
    }
    Counter "tenure_client_failures_total" "Requests of the coordinator that have failed." {
        // These two count once for each node of a call, also in the background. A release counts
        // only when its retries end.
        Unanswered(error = "unanswered"),
        NotForwarding(error = "not_forwarding"),
        Overloaded(error = "overloaded"),
        // The disks of a group have no room for further locks.
        DiskFull(error = "disk_full"),
        // The end of `max_wait`.
        WaitTimedOut(error = "timed_out"),
        Victims(error = "deadlock"),
    }
    // Each counts once, when its guard's coordinator learns of it. The guards of nodes that don't
    // coordinate count nothing.
    Counter "tenure_client_lost_locks_total" "Leases and transactions that have lost a lock." {
        Expired(cause = "expired"),
        // Also a lock that a failover has lost, and an operator's `end`.
        Revoked(cause = "revoked"),
        // Also the wounds of wound-wait.
        Aborted(cause = "aborted"),
        // Also an operator's `end` of a session.
        SessionOver(cause = "session_over"),
        MaxHold(cause = "max_hold"),
        // Only the release or the commit has noticed the loss.
        FoundAtRelease(cause = "found_at_release"),
    }

    // Without their feature, these are not registered.
    Gauge "tenure_network_connections" "Open connections that have passed their handshake." {
        Inbound(direction = "inbound"),
        Outbound(direction = "outbound"),
    }
    Gauge "tenure_network_certificate_expiry_timestamp_seconds" "When the certificate expires." {
        // Zero without a certificate. Nodes with one label don't add up.
        CertificateExpiry
    }
    Counter "tenure_network_refusals_total" "Connections that the listener has closed." {
        // A wrong secret, certificate or protocol.
        Stranger(reason = "stranger"),
        // A timeout.
        SlowPeer(reason = "slow"),
        // A frame that is too long.
        Oversized(reason = "oversized"),
        // The listener is at `max_connections`.
        Full(reason = "full"),
    }
    // The attempts of `connect` before its answer don't count.
    Counter "tenure_network_reconnects_total" "Outbound connections that have ended or failed." {
        Reconnects
    }
    // Their coordinators retry them.
    Counter "tenure_network_dropped_messages_total" "Calls and answers that were dropped." {
        NotConnected(reason = "not_connected"),
        QueueFull(reason = "queue_full"),
        TooLong(reason = "too_long"),
        // It may be of a later release.
        Unreadable(reason = "unreadable"),
    }

    // The gauges are sampled ten times a second. All are 0 once the member has stopped.
    Gauge "tenure_group_leader" "1 if this member is the leader." {
        IsLeader
    }
    Gauge "tenure_group_has_leader" "1 if this member is in contact with a leader, or is one." {
        HasLeader
    }
    Gauge "tenure_group_term" "The term of Raft, which each election raises." {
        RaftTerm
    }
    Gauge "tenure_group_voters" "The members that vote." {
        Voters
    }
    Gauge "tenure_group_voters_online" "The voters that this member is connected to, with itself." {
        VotersOnline
    }
    // On the leader, the entries that the slowest member lacks, even one that is down.
    Gauge "tenure_group_lag_entries" "The entries that this member has yet to apply." {
        LagEntries
    }
    // On the leader, also if the disks of a majority are.
    Gauge "tenure_group_disk_low" "1 while the disk of this member is nearly full." {
        DiskLow
    }
    Counter "tenure_group_failures_total" "Failures in the background. The log has their causes." {
        // The leader could not commit.
        CommitFailed(task = "commit"),
        // A write has failed, or has found the disk full.
        DiskFailed(task = "disk"),
        HandOverFailed(task = "hand_over"),
        // A connection or a call between two members has failed.
        PeerFailed(task = "peer"),
        // A member has an old copy of its directory, or is of another group of that name.
        RestoreFound(task = "restore"),
    }
    Histogram "tenure_group_sync_seconds" "The time of a write to the log, with its sync." {
        SyncTime
    }
}
