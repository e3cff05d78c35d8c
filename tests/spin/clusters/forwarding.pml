/*
 * A follower forwards a read and then a write in one pipeline (src/server/group/outcomes.rs). The write runs at most once,
 * the client's answers are true, and the read is never answered after the write has taken effect.
 *
 * Raft is abstract: `log` has the committed batches, and the open batch of a deposed leader commits or is lost. The
 * connection may break at any time, and its requests may still arrive. A term may end, and its leader may win a later one.
 * A leader may also open another keyspace in the same term. The write may wait, as for a lock. Another client sets a flag,
 * which the read sees too. The follower may catch up by a snapshot.
 *
 *   NO_RECEIPT       the write commits without a receipt
 *   NO_READS         a receipt lacks the reply to the read before it
 *   ANY_TERM         a session's commands also run in a later term
 *   ANY_KEYSPACE     they also run in a later keyspace of their term
 *   WAITER_STAYS     a waiter whose pipe has closed is still served
 *   NO_GAP           the follower trusts its receipts after a snapshot
 *   STAYS_OPEN       a new connection does not close the pipes of the old one
 *   NO_WAIT          the follower sends again when it sees the next leader, before it has applied an entry of its term
 */

#define SESSIONS 3
#define KEYSPACES 3
#define NONE 9
/* The reply to the read is the sum of the writes and this. */
#define FLAG 4
#define IS_TRUE(read) (read == 0 || read == committed_flag)

typedef Batch { byte term; byte writes; bool has_write[SESSIONS]; byte read[SESSIONS]; bool is_last[SESSIONS] }

Batch log[8];
Batch open;
byte length, applied, term = 1, keyspace = 1;
/* The writes in the leader's table, and in the log. */
byte value, committed;
byte flag, committed_flag;
bool has_set_flag;

/* Of each session: its term and keyspace, the next request at the leader (0 read, 1 write, 2 none), and the leader's replies. */
byte term_of[SESSIONS], keyspace_of[SESSIONS], next[SESSIONS], read_reply[SESSIONS];
bool is_open[SESSIONS], is_connected[SESSIONS], is_waiting[SESSIONS];
/* The requests whose replies may be sent, since their batches have committed. */
byte released[SESSIONS];
byte sessions;

inline clear() {
    open.writes = 0;
    for (s : 0 .. SESSIONS - 1) { open.has_write[s] = false; open.read[s] = NONE; open.is_last[s] = false }
    s = 0
}

inline commit() {
    log[length].term = term;
    for (s : 0 .. SESSIONS - 1) {
        log[length].has_write[s] = open.has_write[s];
        log[length].read[s] = open.read[s];
        log[length].is_last[s] = open.is_last[s]
    }
    length++;
    committed = committed + open.writes;
    committed_flag = flag;
    assert(committed <= 1);
    clear()
}

inline execute(n) {
    if
    :: next[n] == 0 -> read_reply[n] = value + flag
    :: else ->
        value++;
        open.writes++;
#ifndef NO_RECEIPT
        open.has_write[n] = true;
#ifndef NO_READS
        open.read[n] = read_reply[n]
#endif
#endif
    fi;
    next[n]++
}

#if defined(ANY_TERM)
#define IS_CURRENT(n) true
#elif defined(ANY_KEYSPACE)
#define IS_CURRENT(n) (term_of[n] == term)
#else
#define IS_CURRENT(n) (keyspace_of[n] == keyspace)
#endif

#ifdef WAITER_STAYS
#define MAY_BE_SERVED(n) is_waiting[n]
#else
#define MAY_BE_SERVED(n) (is_waiting[n] && is_open[n])
#endif

inline step(n) {
    if
    :: atomic { is_open[n] && !is_waiting[n] && next[n] < 2 && IS_CURRENT(n) ->
        if :: execute(n) :: next[n] == 1 -> is_waiting[n] = true fi }
    :: atomic { MAY_BE_SERVED(n) -> is_waiting[n] = false; execute(n) }
    fi
}

active proctype leader() {
    byte s;
    atomic { clear() };
end:
    do
    :: step(0)
    :: step(1)
    :: step(2)
    :: atomic { !has_set_flag -> has_set_flag = true; flag = FLAG }
    :: atomic { length < 5 ->
        for (s : 0 .. SESSIONS - 1) { if :: keyspace_of[s] == keyspace -> released[s] = next[s] :: else fi }
        if :: open.writes > 0 || open.is_last[0] || open.is_last[1] || flag > committed_flag -> commit() :: else -> s = 0 fi }
    /* The next keyspace begins with an entry, in the same term or the next. */
    :: atomic { keyspace < KEYSPACES && length < 6 ->
        if :: commit() :: clear() fi;
        if :: term++ :: skip fi;
        keyspace++;
        value = committed; flag = committed_flag;
        for (s : 0 .. SESSIONS - 1) { is_waiting[s] = false }
        commit() }
    od
}

active proctype follower() {
    byte n, answered, applied_term = 1, logged_read;
    bool has_receipt, has_last, has_asked, has_gap;
    do
    :: atomic { answered < 2 && sessions < SESSIONS && !has_gap ->
        n = sessions; sessions++;
        term_of[n] = term; keyspace_of[n] = keyspace; next[n] = answered; released[n] = answered; read_reply[n] = NONE;
        is_open[n] = true; is_connected[n] = true;
        has_receipt = false; has_last = false; has_asked = false; logged_read = NONE };
end_waiting:
        do
        :: atomic { is_connected[n] && released[n] > answered ->
            assert(answered == 1 || IS_TRUE(read_reply[n]));
            answered++;
            if :: answered == 2 -> break :: else fi }
        :: atomic { is_connected[n] -> is_connected[n] = false }
        /* It connects anew, and asks the leader of that term for the last receipt. */
        :: atomic { !is_connected[n] && !has_asked && term == term_of[n] ->
#ifndef STAYS_OPEN
            is_open[n] = false;
#endif
            open.is_last[n] = true; has_asked = true }
        :: atomic { applied < length ->
            applied_term = log[applied].term;
            if :: log[applied].has_write[n] -> has_receipt = true; logged_read = log[applied].read[n] :: else fi;
            has_last = has_last || log[applied].is_last[n];
            applied++ }
        :: atomic { applied < length ->
            applied = length; applied_term = log[length - 1].term;
#ifndef NO_GAP
            has_gap = true
#endif
            }
#ifdef NO_WAIT
        :: atomic { term > term_of[n] || has_last ->
#else
        :: atomic { applied_term > term_of[n] || has_last ->
#endif
            if
            /* With a gap, the client is disconnected. */
            :: !has_gap && has_receipt && (answered == 1 || logged_read != NONE) ->
                assert(answered == 1 || IS_TRUE(logged_read));
                answered = 2
            :: else
            fi;
            break }
        od
    :: else -> break
    od;
    assert(answered < 2 || committed == 1)
}
