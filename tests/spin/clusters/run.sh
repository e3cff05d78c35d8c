#!/usr/bin/env bash
# Verifies the protocols of clusters and their servers. tests/spin/README.md lists the models.
# Then breaks one step at a time: each of those has to fail. One PASS or FAIL line for each; exits nonzero on any surprise.
# Needs spin and gcc. With FULL=1, also the runs that take minutes. ONLY=regex selects by name. JOBS=n runs so
# many at once, each with up to 2.5 GB; the default is 2.
set -uo pipefail
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
runs=0 optimize=-O2

check() { # what is expected, name, switches
    [[ $2 =~ ${ONLY:-.} ]] || return 0
    [ $((runs++)) -lt "${JOBS:-2}" ] || wait -n
    verify "$@" &
}

verify() {
    local expected=$1 name=$2 found=unfinished search=-DCOLLAPSE
    shift 2
    # The shortest way to a fault.
    [ "$expected" = fails ] && search=-DBFS
    # For the C code of quorum.pml.
    local clients
    clients=$(grep -oE 'CL=[0-9]' <<<"$*" | cut -d= -f2)
    mkdir "$work/$name"
    if (cd "$work/$name" && cp "$OLDPWD/$model.pml" . && spin -a "$@" "$model.pml" && gcc "$optimize" -w -DNC="${clients:-0}" -DSAFETY -DNOFAIR \
        -DMEMLIM=2500 -DVECTORSZ=512 "$search" -o pan pan.c) >"$work/$name/build.log" 2>&1; then
        (cd "$work/$name" && timeout "${TMO:-900}" ./pan -m200000 -w24 >out.log 2>&1)
    fi
    local log="$work/$name/out.log"
    if grep -q 'assertion violated' "$log" 2>/dev/null; then
        found=fails
    elif grep -q 'errors: 0' "$log" 2>/dev/null && ! grep -qE 'not completed|out of memory|depth too small' "$log"; then
        found=holds
    fi
    if [ "$found" = "$expected" ]; then
        echo "PASS $name ($found, $(awk '/states, stored/ { print $1 }' "$log") states)"
        touch "$work/$name/passed"
    else
        echo "FAIL $name: it $found, and should not ($(tail -n 1 "$work/$name/"*.log | tail -n 1))"
    fi
}

model=coordinator
check holds coordinator_ends_its_holder
check fails M_coordinator_notes_a_step_at_its_grant -DNOTED_LATE
check fails M_coordinator_believes_a_late_reply -DLATE_REPLY_COUNTS
check fails M_coordinator_names_no_token -DNO_TOKEN
check fails M_coordinator_end_is_forgotten -DEND_FORGOTTEN
check fails M_coordinator_end_is_not_durable -DEND_NOT_DURABLE

model=reentries
check holds reentries
check fails M_reentries_are_released_at_once -DNO_DEFERRAL
check fails M_reentries_are_released_by_each_copy -DNO_RECEIPT
check fails M_reentries_keep_receipts_through_a_failover -DKEEPS_RECEIPT
check fails M_reentries_forget_a_deferred_release -DNO_RESUMPTION
check fails M_reentries_are_answered_before_the_commit -DEARLY_ANSWER

model=modes
check holds modes
check fails M_modes_are_taken_from_a_reply -DFROM_REPLY
check fails M_modes_change_in_any_order -DANY_ORDER
check fails M_modes_are_weakened_by_the_answer -DLATE_WEAKENING
check fails M_modes_count_a_detached_entry -DCOUNTS_DETACHED

model=quorum
two=(-DCL=2 -DACQ=1 -DK=5 -DINIT=1)
one=(-DCL=1 -DACQ=2 -DK=5 -DINIT=1)
check holds base "${two[@]}" -DSYM
check holds one_round_if_tokens_agree "${two[@]}" -DSYM -DFAST
check holds nodes_restart_with_their_counters "${one[@]}" -DVOLATILE -DSTABLE
check holds a_node_without_its_counter_stays_out "${one[@]}" -DAMNESIA=1 -DREMEDY=2
check fails M_no_second_round "${two[@]}" -DNOROUND2
check fails M_second_round_without_the_lease "${two[@]}" -DNOLIVE
check fails M_lease_named_by_its_owner "${two[@]}" -DBYOWNER
check fails M_answer_to_an_earlier_attempt -DCL=1 -DACQ=2 -DK=4 -DINIT=0 -DOLDREPLY
check fails M_counter_not_stored "${one[@]}" -DVOLATILE
check fails M_a_node_without_its_counter_comes_back "${one[@]}" -DAMNESIA=1 -DREMEDY=0
check fails M_it_reads_those_of_a_majority "${one[@]}" -DAMNESIA=1 -DREMEDY=1
if [ -n "${FULL:-}" ]; then
    check holds three_clients -DCL=3 -DACQ=1 -DK=5 -DINIT=1 -DSYM
    check holds resource -DCL=2 -DACQ=2 -DK=5 -DTOKS=6 -DINIT=1 -DSYM -DRES
    check holds two_acquisitions_each -DCL=2 -DACQ=2 -DK=6 -DINIT=2 -DSYM -DFAST
fi

model=forwarding
check holds forwarding
check fails M_forwarded_write_without_a_receipt -DNO_RECEIPT
check fails M_receipt_without_the_read_before -DNO_READS
check fails M_session_runs_in_a_later_term -DANY_TERM
check fails M_session_runs_in_a_later_keyspace -DANY_KEYSPACE
check fails M_waiter_of_a_closed_pipe_is_served -DWAITER_STAYS
check fails M_snapshot_skips_a_receipt -DNO_GAP
check fails M_old_pipes_stay_open -DSTAYS_OPEN
check fails M_sent_again_before_the_log_tells -DNO_WAIT

model=proposal
check holds proposal
check fails M_proposal_is_lost_when_its_keyspace_ends -DLOST_AT_END
check fails M_proposal_is_lost_before_the_log_tells -DNO_WAIT
check fails M_proposal_is_taken_for_any_batch -DANY_BATCH
check fails M_proposal_is_skipped_by_a_snapshot -DNO_GAP
check fails M_proposal_includes_the_open_batch -DOPEN_TOO
check fails M_proposal_is_overtaken -DOVERTAKES

model=claim
check holds claims
if [ -n "${FULL:-}" ]; then
    check holds claims_longer -DNO_RESTARTS -DENTRIES=5 -DPROPOSALS=5
fi
check fails M_claim_opens_before_it_commits -DOPENS_AT_ONCE
check fails M_claim_is_known_by_the_name_of_its_node -DBY_NAME
check fails M_claim_after_a_skipped_entry -DSKIPS
check fails M_claim_of_a_span_that_has_left -DCLAIMS_WHAT_LEFT -DNO_RESTARTS
check fails M_claim_lets_late_steps_through -DANY_STEP -DNO_RESTARTS -DENTRIES=5 -DPROPOSALS=5

model=quorum_renewal
check holds renewal
check holds renewal_after_revocations -DREVOKE
check fails M_renewal_for_the_requested_ttl -DREQUESTED
check fails M_renewal_after_the_deadline -DLATE
check fails M_renewal_with_any_witness -DREVOKE -DANY_WITNESS
check fails M_renewal_finds_its_own_new_lease -DREVOKE -DFORGET_OUT
check fails M_renewal_finds_a_delayed_lease -DREVOKE -DFIND_DELAYED
check fails M_renewal_trusts_silent_members -DREVOKE -DTRUST_SILENT

model=hand_over
check holds shard_moves
if [ -n "${FULL:-}" ]; then
    check holds shard_moves_four_times -DOPENINGS=4 -DCHANGES=1
fi

model=leader
check holds leaders_change
check holds leaders_rewrite -DREWRITE -DTERMS=2 -DLOCKS=1
if [ -n "${FULL:-}" ]; then
    check holds leaders_rewrite_longer -DREWRITE -DTERMS=2 -DENTRIES=5
fi

model=restore
check holds a_node_is_restored
if [ -n "${FULL:-}" ]; then
    check holds a_node_is_restored_longer -DTERMS=3 -DENTRIES=3
fi

model=link
check holds link

# The remaining searches take less time than the optimizer would.
optimize=-O0
check fails M_restored_node_hears_one_peer -DONE_ANSWER
check fails M_restored_node_follows_before_it_has_heard_them -DEARLY_FOLLOW
check fails M_restored_node_follows_any_leader -DANY_LEADER
check fails M_restored_node_votes_in_any_term -DANY_TERM
check fails M_restored_node_votes_for_any_log -DANY_LOG
check fails M_restored_node_is_sure_before_its_term_is -DEARLY_END

model=order
check holds order
check fails M_order_rollback_is_not_carried -DNOT_CARRIED
check fails M_order_rollback_is_dropped_before_it_is_durable -DDROPPED_EARLY
check fails M_order_rollback_is_forgotten -DROLLBACK_FORGOTTEN
check fails M_order_digest_has_no_token -DDIGEST_WITHOUT_TOKEN
check fails M_order_summary_that_differs_is_a_loss -DNO_NAMES
check fails M_order_verdict_is_not_durable -DVERDICT_NOT_DURABLE

model=link
check fails M_link_sends_a_request_once -DREQUEST_SENT_ONCE
check fails M_link_sends_a_cancellation_once -DCANCEL_SENT_ONCE
check fails M_link_acknowledges_earlier_frames_too -DEARLIER_FRAMES_TOO
check fails M_link_takes_a_reply_for_an_acknowledgement -DREPLY_ACKNOWLEDGES
check fails M_link_keeps_no_replies -DREPLIES_NOT_KEPT
check fails M_link_sees_a_gap_only_by_a_reply -DGAP_NEEDS_A_REPLY
check fails M_link_has_no_keep_alive -DNO_KEEP_ALIVE
check fails M_link_says_nothing_again -DNOT_SAID_AGAIN
check fails M_link_returns_to_an_old_incarnation -DLATE_INCARNATION
check fails M_link_is_acknowledged_for_another_incarnation -DANY_ACKNOWLEDGEMENT
check fails M_link_withdraws_no_wait -DNO_WITHDRAWAL
check fails M_link_withdraws_without_a_reply -DSILENT_WITHDRAWAL
check fails M_link_cancels_without_a_reply -DSILENT_CANCELLATION
check fails M_link_cancels_nothing_after_an_overtaken_verdict -DOVERTAKEN_VERDICT
check fails M_link_cancels_once -DCANCELS_ONCE
check fails M_link_calls_a_function_twice -DFUNCTION_STAYS
check fails M_link_drops_a_replaced_function -DFUNCTION_REPLACED
check fails M_link_is_forgotten_with_its_function -DFUNCTION_FORGOTTEN

model=flushes
check holds flushes
check fails M_flushes_are_joined_after_their_round_began -DJOINS_ANY_ROUND
check fails M_flushes_are_listed_after_their_end -DRESULT_NOT_READ
check fails M_flushes_get_their_waker_before_their_place -DLISTED_LATE

model=deadlock
check holds deadlock
check fails M_deadlock_is_announced_before_the_wait -DANNOUNCES_FIRST
check fails M_deadlock_is_followed_before_the_announcement -DFOLLOWS_FIRST
check fails M_deadlock_is_announced_once -DANNOUNCES_ONCE
check fails M_deadlock_is_not_confirmed -DNOT_CONFIRMED
check fails M_deadlock_fails_its_finder -DSEARCHER_FAILS

model=skip
check holds skip
check fails M_skip_is_owed_by_copies_only -DONLY_COPIES
check fails M_skip_is_announced_by_a_lost_reply -DANY_GREETING
check fails M_skip_is_not_stored -DNOT_STORED
check fails M_skip_counts_before_it_commits -DEARLY_VOUCH
check fails M_skip_ends_by_an_old_answer -DOLD_VOUCH
check fails M_skip_ends_by_an_old_batch -DOLD_BATCH

model=scheduler
check holds scheduler
check fails M_scheduler_stores_a_waker_late -DLATE_WAKER
check fails M_scheduler_is_left_silently -DSILENT_LEAVE
check fails M_scheduler_requeues_silently -DSILENT_ENQUEUE
check fails M_scheduler_is_reordered_silently -DSILENT_CHARGE

model=leader
check fails M_leader_replies_before_the_commit -DEARLY_REPLY
check fails M_leader_reads_without_a_majority -DNO_CONFIRM
check fails M_leader_reads_by_an_earlier_round -DEARLIER_ROUND -DTERMS=2 -DLOCKS=1
check fails M_leader_is_confirmed_in_a_later_term -DCONFIRM_IN_ANY_TERM -DLOCKS=1
check fails M_leader_serves_without_an_entry -DNO_BLANK
check fails M_leader_serves_again_without_an_entry -DBLANK_ONCE -DTERMS=1
check fails M_leader_writes_in_a_later_term -DWRITE_IN_ANY_TERM
check fails M_leader_keeps_uncommitted_effects -DKEEP_UNCOMMITTED -DTERMS=1
check fails M_leader_keeps_a_stale_table -DKEEP_STALE -DLOCKS=1
check fails M_leader_compacts_before_the_rewrite_ends -DREWRITE -DTERMS=2 -DLOCKS=1 -DEARLY_BASE

model=hand_over
check fails M_shard_lease_is_read_before_the_head -DLEASE_FIRST
check fails M_shard_opens_without_waiting -DNO_WAIT
check fails M_shard_opens_with_any_head -DFENCE_NO_COMPARE
check fails M_shard_is_written_with_any_head -DAPPEND_NO_COMPARE
check fails M_shard_is_served_without_the_lease -DNO_LEASE
check fails M_shard_lease_of_a_later_writer_is_revoked -DANY_LEASE
check fails M_shard_replies_before_its_first_batch -DNO_FIRST_BATCH
check fails M_shard_replies_after_its_horizon -DNO_HORIZON
check fails M_shard_stops_logging_a_shortened_lock -DFORGETS_LOGGED
check fails M_shard_is_sealed_while_it_is_served -DEARLY_SEAL
check fails M_shard_is_sealed_without_its_short_locks -DNO_LAST_BATCH
check fails M_shard_is_sealed_with_any_head -DSEAL_NO_COMPARE

model=eviction
check holds eviction
check holds eviction_spares_a_member_that_needs_its_term -DUNFENCED
check fails M_eviction_of_a_member_that_needs_its_term -DUNFENCED -DEVICTS_ANY
check fails M_eviction_of_a_member_that_tells_before_the_commit -DTELLS_EARLY
check fails M_eviction_leaves_the_stream_open -DANY_SESSION
check fails M_eviction_follows_the_read_of_the_stream -DREADS_EARLY
check fails M_eviction_leaves_answers_without_a_proof -DNO_PROOF
check fails M_eviction_proof_counts_from_the_confirmation -DPROOF_FROM_THE_END
check fails M_eviction_successor_does_not_wait -DNO_WAIT

model=accusations
check holds accusations
check fails M_accusations_of_one_member_are_a_majority -DONE_ACCUSER
check fails M_accusations_need_a_majority_of_the_dead -DONLY_MAJORITY
check fails M_accusations_are_not_answered -DNO_ANSWERS
check fails M_accusations_of_evicted_members_count -DEVICTED_VOTE

model=shard_move
check holds member_moves
check fails M_member_thaws_before_it_reads_its_entry -DEARLY_THAW
check fails M_member_opens_without_export_or_wait -DNO_WAIT
check fails M_member_renews_an_ended_session -DRENEW_ENDED
check fails M_member_appends_without_a_compare -DNO_COMPARE
check fails M_member_leaves_without_a_freeze -DNO_FREEZE
check fails M_member_leaves_by_its_count -DONLY_COUNTS

wait
[ "$runs" -gt 0 ] || { echo 'FAIL nothing was run'; exit 1; }
[ "$(find "$work" -name passed | wc -l)" -eq "$runs" ]
