/*
 * A follower forwards a read and then a write in one pipeline (src/server/group/outcomes.rs). The write runs at most once,
 * the client's answers are true, and the read is never answered after the write has taken effect.
 *
 * Raft is abstract: `log` has the committed batches, and the open batch of a deposed leader commits or is lost. The
 * connection may break at any time, and its requests may still arrive. A term may end, and its leader may win a later one.
 *
 *   NO_RECEIPT       the write commits without a receipt
 *   NO_READS         a receipt lacks the reply to the read before it
 *   ANY_TERM         a session's commands also run in a later term
 *   STAYS_OPEN       a new connection does not close the pipes of the old one
 *   NO_WAIT          the follower sends again when it sees the next leader, before it has applied an entry of its term
 */

#define SESSIONS 3
#define TERMS 3
#define NONE 9

typedef Batch { byte term; byte writes; bool has_write[SESSIONS]; byte read[SESSIONS]; bool is_last[SESSIONS] }

Batch log[8];
Batch open;
byte length, applied, term = 1;
/* The writes in the leader's table, and in the log. */
byte value, committed;

/* Of each session: its term, the next request at the leader (0 read, 1 write, 2 none), and the leader's replies. */
byte term_of[SESSIONS], next[SESSIONS], read_reply[SESSIONS];
bool is_open[SESSIONS], is_connected[SESSIONS];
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
    assert(committed <= 1);
    clear()
}

inline execute(n) {
    if
    :: next[n] == 0 -> read_reply[n] = value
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

#ifdef ANY_TERM
#define MAY_RUN(n) (is_open[n] && next[n] < 2)
#else
#define MAY_RUN(n) (is_open[n] && next[n] < 2 && term_of[n] == term)
#endif

active proctype leader() {
    byte s;
    atomic { clear() };
end:
    do
    :: atomic { MAY_RUN(0) -> execute(0) }
    :: atomic { MAY_RUN(1) -> execute(1) }
    :: atomic { MAY_RUN(2) -> execute(2) }
    :: atomic { length < 5 ->
        for (s : 0 .. SESSIONS - 1) { if :: term_of[s] == term -> released[s] = next[s] :: else fi }
        if :: open.writes > 0 || open.is_last[0] || open.is_last[1] -> commit() :: else -> s = 0 fi }
    /* The next leader begins its term with an entry. */
    :: atomic { term < TERMS && length < 6 ->
        if :: commit() :: clear() fi;
        term++;
        value = committed;
        commit() }
    od
}

active proctype follower() {
    byte n, answered, applied_term = 1, logged_read;
    bool has_receipt, has_last, has_asked;
    do
    :: atomic { answered < 2 && sessions < SESSIONS ->
        n = sessions; sessions++;
        term_of[n] = term; next[n] = answered; released[n] = answered; read_reply[n] = NONE;
        is_open[n] = true; is_connected[n] = true;
        has_receipt = false; has_last = false; has_asked = false; logged_read = NONE };
end_waiting:
        do
        :: atomic { is_connected[n] && released[n] > answered ->
            assert(answered == 1 || read_reply[n] == 0);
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
#ifdef NO_WAIT
        :: atomic { term > term_of[n] || has_last ->
#else
        :: atomic { applied_term > term_of[n] || has_last ->
#endif
            if
            :: has_receipt && (answered == 1 || logged_read != NONE) ->
                assert(answered == 1 || logged_read == 0);
                answered = 2
            :: else
            fi;
            break }
        od
    :: else -> break
    od;
    assert(answered < 2 || committed == 1)
}
