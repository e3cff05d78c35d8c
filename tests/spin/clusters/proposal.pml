/*
 * A leader runs two writes of its own client, and then loses its keyspace (src/server/group/proposal.rs). Each write commits
 * once at most, in the client's order, and a reply is sent only for one that has committed.
 *
 * Raft is abstract: `log` has the committed entries. The batch in flight may commit until an entry of a later term has, or an
 * empty one that the same leader has proposed afterwards. A forwarded write commits once, by forwarding.pml.
 *
 *   LOST_AT_END      the batch in flight counts as lost when its keyspace ends
 *   NO_WAIT          it counts as lost when the node hears of the next leader, before it has applied an entry of its term
 *   ANY_BATCH        it counts as committed when a batch of another writer is applied
 *   NO_GAP           a snapshot does not leave its fate unknown
 *   OPEN_TOO         the open batch shares the fate of the one in flight
 *   OVERTAKES        a write is forwarded while an earlier one is in doubt
 */

mtype = { NEW, OPEN, IN_FLIGHT, LOST, ANSWERED, COMMITTED, UNKNOWN, IDLE, OWN, BARRIER };

/* The state of each write at the client's connection, and how often it has committed. */
mtype write[2] = NEW;
byte commits[2];
/* The writes of the batch that Raft may still commit. */
bool is_proposed[2];
mtype log[3], proposal = IDLE;
byte length, applied;
bool has_ended, has_barrier, is_disconnected;

#define HAS(state) (write[0] == state || write[1] == state)

inline commit(n) { assert(commits[n] == 0 && (n == 0 || commits[0] == 1)); commits[n]++ }
inline move(n, from, to) { if :: write[n] == from -> write[n] = to; assert(to != ANSWERED || commits[n] == 1) :: else fi }
inline move_all(from, to) { move(0, from, to); move(1, from, to) }
inline decide(fate) { if :: proposal == OPEN -> proposal = fate :: else fi }

active proctype raft() {
end:
    do
    :: atomic { (is_proposed[0] || is_proposed[1]) && !has_barrier ->
        if :: is_proposed[0] -> commit(0) :: else fi;
        if :: is_proposed[1] -> commit(1) :: else fi;
        is_proposed[0] = false; is_proposed[1] = false;
        log[length] = OWN; length++ }
    :: atomic { !has_barrier -> has_barrier = true; log[length] = BARRIER; length++ }
    od
}

active proctype machine() {
end:
    do
    :: atomic { applied < length ->
#ifdef ANY_BATCH
        decide(COMMITTED);
#else
        if :: log[applied] == OWN -> decide(COMMITTED) :: else -> decide(LOST) fi;
#endif
        applied++ }
    :: atomic { applied + 1 < length ->
#ifndef NO_GAP
        decide(UNKNOWN);
#endif
        applied++ }
#ifdef NO_WAIT
    :: atomic { has_barrier && proposal == OPEN -> decide(LOST) }
#endif
    od
}

active proctype keyspace() {
    do
    :: atomic { HAS(NEW) -> write[(write[0] == NEW -> 0 : 1)] = OPEN }
    :: atomic { proposal == IDLE && HAS(OPEN) ->
        is_proposed[0] = write[0] == OPEN; is_proposed[1] = write[1] == OPEN;
        move_all(OPEN, IN_FLIGHT);
        proposal = (has_barrier && applied == length -> LOST : OPEN) }
    :: atomic { proposal == COMMITTED -> move_all(IN_FLIGHT, ANSWERED); proposal = IDLE }
    :: break
    od;
    atomic {
#ifdef OPEN_TOO
        move_all(OPEN, IN_FLIGHT);
#endif
#ifdef LOST_AT_END
        decide(LOST);
#endif
        move_all(OPEN, LOST); move_all(NEW, LOST); has_ended = true };
    if
    :: atomic { proposal == COMMITTED -> move_all(IN_FLIGHT, ANSWERED) }
    :: atomic { proposal == LOST || proposal == IDLE -> move_all(IN_FLIGHT, LOST) }
    :: proposal == UNKNOWN -> is_disconnected = true
    fi
}

active proctype connection() {
    has_ended;
    do
    :: atomic { write[0] == LOST -> commit(0); write[0] = ANSWERED }
#ifdef OVERTAKES
    :: atomic { write[1] == LOST && write[0] != LOST ->
#else
    :: atomic { write[1] == LOST && write[0] == ANSWERED ->
#endif
        commit(1); write[1] = ANSWERED }
    :: is_disconnected || write[0] == ANSWERED && write[1] == ANSWERED -> break
    od
}
