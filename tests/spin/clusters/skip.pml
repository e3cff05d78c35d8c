/*
 * Nodes 1 and 2 of a group start from copies, and tokens are lost (src/raft/skip.rs). Node 0 is as old as the copies, and
 * may have been their leader. No keyspace is served before those tokens are skipped.
 *
 * Raft is abstract: a node begins to serve with the support of one other, in its old term or a new one. Any node may crash, and
 * keeps what it has stored. Messages may be lost, and each node may still have an answer from before the loss on its way.
 *
 *   ONLY_COPIES      a node that a copy greets owes nothing
 *   ANY_GREETING     a copy counts a node that has called it, although its reply may be lost
 *   NOT_STORED       a crash loses a debt
 *   EARLY_VOUCH      a leader vouches before its skip has committed
 *   OLD_VOUCH        an answer counts although its question is older than the debt
 *   OLD_BATCH        a node owes no more if it has a batch of the leader's term
 */

#define NONE 3
#define SUPPORTS(node) (node == 0 || greeted[node] == 7)

/* For a copy, the nodes that it counts as greeted, as bits. */
byte greeted[3] = { 7, 2, 4 };
bool owes[3] = { false, true, true };
/* A leader's answer is on its way, and whether the node has asked since its debt began. */
bool has_answer[3] = true, is_recent[3];
byte serving = NONE;
bool is_skipping, has_skipped;

inline greet(peer) {
#ifndef ONLY_COPIES
    owes[peer] = true; is_recent[peer] = false;
#endif
    greeted[me] = greeted[me] | 1 << peer
}

active [3] proctype node() {
    byte me = _pid, left = (_pid + 1) % 3, right = (_pid + 2) % 3;
end:
    do
    :: atomic { !SUPPORTS(me) -> if :: greet(left) :: greet(right) fi }
    /* Both others are sure by now. */
    :: atomic { SUPPORTS(left) && SUPPORTS(right) -> greeted[me] = 7 }
#ifdef ANY_GREETING
    :: greeted[me] = greeted[me] | 1
#endif
    :: atomic { SUPPORTS(me) && (SUPPORTS(left) || SUPPORTS(right)) ->
        serving = me; is_skipping = owes[me];
        assert(is_skipping || has_skipped) }
    :: atomic { serving == me && is_skipping -> has_skipped = true; is_skipping = false }
#ifdef EARLY_VOUCH
    :: atomic { serving != NONE ->
#else
    :: atomic { serving != NONE && !is_skipping ->
#endif
        has_answer[me] = true; is_recent[me] = true }
#ifdef OLD_VOUCH
    :: atomic { has_answer[me] ->
#else
    :: atomic { has_answer[me] && is_recent[me] ->
#endif
        owes[me] = false; has_answer[me] = false }
#ifdef OLD_BATCH
    :: atomic { SUPPORTS(me) && (SUPPORTS(left) || SUPPORTS(right)) -> owes[me] = false }
#endif
    /* A crash. */
    :: atomic { has_answer[me] = false; serving = (serving == me -> NONE : serving);
#ifdef NOT_STORED
        owes[me] = !SUPPORTS(me);
#endif
        greeted[me] = (SUPPORTS(me) -> 7 : 1 << me) }
    od
}
