//! The name, kind, label and description of each metric. Each also has the label `node`.
//!
//! The lock server has metrics of its own, so each name here begins with a part of a node.

#[cfg(feature = "metrics")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// A metric. It is in seconds if its name says so, and a count otherwise.
#[cfg(feature = "metrics")]
pub(super) struct Metric {
    pub(super) kind: Kind,
    pub(super) name: &'static str,
    pub(super) description: &'static str,
    /// For each of its series, the name and the value of the further label, if it has one.
    pub(super) series: &'static [&'static [(&'static str, &'static str)]],
}

/// Defines [`Series`] and `METRICS`, which lists them in the same order.
macro_rules! metrics {
    ($(
        $kind:ident $name:literal $description:literal
        { $($series:ident $(($label:ident = $value:literal))?),+ $(,)? }
    )+) => {
        /// A metric with one value for each label.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[cfg_attr(not(feature = "network"), allow(dead_code, reason = "some are the network's"))]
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
            kind: Kind::$kind,
            name: $name,
            description: $description,
            series: &[$(&[$((stringify!($label), $value))?]),+],
        }),+];
    };
}

metrics! {
    Gauge "tenure_node_shards" "The shards on the node." {
        OpenShards(state = "open"),
        FrozenShards(state = "frozen"),
    }
    Counter "tenure_node_moves_total" "Shards that a cluster or a log has moved." {
        Sent(kind = "sent"),
        Received(kind = "received"),
        Cancelled(kind = "cancelled"),
        TakenOver(kind = "taken_over"),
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
        Refused(kind = "refused"),
        Deferred(kind = "deferred"),
    }
    Counter "tenure_node_deadlocks_total" "Deadlocks whose victim has waited on the node." {
        Deadlocks
    }

    Gauge "tenure_log_replicas" "The node's replicas of logs." {
        Leaders(role = "leader"),
        Candidates(role = "candidate"),
        Standbys(role = "standby"),
        Followers(role = "follower"),
    }
    Counter "tenure_log_leads_total" "Leads that the node has begun." {
        Leads
    }
    Counter "tenure_log_leads_ended_total" "Leads of the node that have ended." {
        Deposed(cause = "deposed"),
        Displaced(cause = "displaced"),
        TimedOut(cause = "timed_out"),
    }
    Counter "tenure_log_repeats_total" "Proposals that were handed out again." {
        Retries
    }

    Gauge "tenure_member_status" "1 for the status of the member, and 0 for the others." {
        Joined(status = "joined"),
        Rejoining(status = "rejoining"),
        Failed(status = "failed"),
    }
    Counter "tenure_member_lapses_total" "Lapses of the member's term." {
        Lapses
    }
    Gauge "tenure_member_cluster_size" "The members in the routes of this member." {
        Members
    }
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
        RetriesUnanswered(cause = "unanswered"),
        RetriesTurnedAway(cause = "turned_away"),
    }
    Counter "tenure_client_failures_total" "Requests of the coordinator that have failed." {
        Unanswered(error = "unanswered"),
        NotForwarding(error = "not_forwarding"),
        Overloaded(error = "overloaded"),
        WaitTimedOut(error = "timed_out"),
        Victims(error = "deadlock"),
    }
    Counter "tenure_client_lost_locks_total" "Leases and transactions that have lost a lock." {
        Expired(cause = "expired"),
        Revoked(cause = "revoked"),
        Aborted(cause = "aborted"),
        SessionOver(cause = "session_over"),
        MaxHold(cause = "max_hold"),
        FoundAtRelease(cause = "found_at_release"),
    }

    // These come last: without their feature, they are not registered.
    Gauge "tenure_network_connections" "Open connections that have passed their handshake." {
        Inbound(direction = "inbound"),
        Outbound(direction = "outbound"),
    }
    Counter "tenure_network_refusals_total" "Connections that the listener has closed." {
        Stranger(reason = "stranger"),
        SlowPeer(reason = "slow"),
        Oversized(reason = "oversized"),
        Full(reason = "full"),
    }
    Counter "tenure_network_reconnects_total" "Outbound connections that have ended or failed." {
        Reconnects
    }
    Counter "tenure_network_dropped_messages_total" "Calls and answers that were dropped." {
        NotConnected(reason = "not_connected"),
        QueueFull(reason = "queue_full"),
        TooLong(reason = "too_long"),
        Unreadable(reason = "unreadable"),
    }
}
