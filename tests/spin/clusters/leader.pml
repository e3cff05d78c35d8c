/* The leaders of a group (src/raft/, src/server/group/): two nodes that may lead, one name of a lock, up to TERMS terms, ENTRIES entries
 * of the log and LOCKS grants. With REWRITE, it has compaction, snapshots and restarts in place of replies.
 *
 * What is checked:
 *  - A grant commits only while the lock is free. A lock that was released does not return.
 *  - A reply shows the lock as the committed log had it at some time between the command and the reply.
 *  - With REWRITE: the latest leader begins to serve with the lock that the whole log gives.
 *
 * What stands for what:
 *  - Raft: one log, that of the latest leader. Its entries commit in order at any time. An election keeps the committed
 *    ones and any number of the others. Majorities are implied, so a third node would add nothing.
 *  - A deposed leader: it learns of that at any later time. Until then Raft takes its entries, and they never commit.
 *  - A keyspace: it may end at any step, for any reason. A batch has one effect at most.
 *  - Tokens and time: they are in the same batches and table as the lock, and are left out.
 *  - Clients: any command may be the one whose reply is checked.
 *
 * Ghosts: `truth`, the lock after all committed entries; `highest`, the last one that was granted; `was_true`.
 */
#ifndef TERMS
#define TERMS 3
#endif
#ifndef ENTRIES
#define ENTRIES 4
#endif
#ifndef LOCKS
#define LOCKS 2
#endif

/* An effect is none, the number of a lock that is put, or this. */
#define REMOVE 7
#define AFTER(lock, effect) (effect == REMOVE -> 0 : (effect -> effect : lock))

/* `writer` is the node while the keyspace lasts that has made the batch, and then FORMER. A blank entry has none. */
#define FORMER 3
typedef Entry { byte writer; byte effect; bit begins_rewrite; bit ends_rewrite }
#define SET(to, w, e, b, x) to.writer = w; to.effect = e; to.begins_rewrite = b; to.ends_rewrite = x

Entry log[ENTRIES + 1];      /* from 1 on */
byte last, committed, term, leader;

mtype = { Here, Lent, Missing, Following, Opening, Serving, Idle, Closed, Written, Lost, Confirming, Done };

typedef Node {
    byte leads;              /* the term in which its Raft takes itself for the leader, or none */

    /* machine.rs. `rewrite` is the first entry of the last rewrite that has begun. */
    mtype place = Here; byte table; byte applied; byte rewrite; byte base;

    /* The keyspace, which has `table` while that is lent. */
    mtype role = Following; byte since; byte effect; bit is_rewriting;
    mtype flight = Idle; Entry batch; byte index;

    /* The reply that is checked. It waits for this many batches. */
    byte ticket; byte seen; bit was_true
#ifdef BLANK_ONCE
    ; byte opened
#endif
}
Node nodes[2];
#define ME (_pid + 1)
#define my nodes[_pid]
#define other nodes[1 - _pid]

byte locks, truth, highest;

#ifdef WRITE_IN_ANY_TERM     /* mutation: no step 3 */
#define MAY_WRITE my.leads
#else
#define MAY_WRITE (my.leads == my.since)
#endif
#ifdef CONFIRM_IN_ANY_TERM   /* mutation */
#define IS_CONFIRMED (leader == ME)
#else
#define IS_CONFIRMED (leader == ME && term == my.since)
#endif
#ifdef KEEP_UNCOMMITTED      /* mutation: no step 4 */
#define IS_SETTLED true
#else
#define IS_SETTLED (!my.effect && !has_effect)
#endif
#ifdef EARLY_BASE            /* mutation: the log before a rewrite goes when that begins */
#define IS_COMPLETE(entry) entry.begins_rewrite
#else
#define IS_COMPLETE(entry) entry.ends_rewrite
#endif

inline reply() {
    printf("@ %d replies with lock %d\n", ME, my.seen);
    assert(my.was_true);
    my.ticket = 0; my.seen = 0; my.was_true = false
}

/* Step 1. */
inline take_ticket() {
    my.seen = my.table; my.was_true = (my.seen == truth);
    my.ticket = (my.flight == Idle -> 1 : 2);
#if defined(EARLY_REPLY)     /* mutation: a change is acknowledged before it commits */
    if :: my.effect -> reply() :: else fi
#elif defined(NO_CONFIRM)    /* mutation: a read waits only for changes, as on a single server */
    if :: !my.effect && my.flight == Idle -> reply() :: else fi
#elif defined(EARLIER_ROUND) /* mutation: a read joins the round that is under way */
    if :: !my.effect -> my.ticket = 1 :: else fi
#endif
}

inline land() {
    my.flight = Idle; my.index = 0; SET(my.batch, 0, 0, 0, 0); has_effect = false
}

/* Step 4. The reply that waits is never sent. */
inline stop_serving() {
    if
    :: my.role == Serving && my.place == Lent && IS_SETTLED -> my.place = Here
    :: my.role == Serving && !(my.place == Lent && IS_SETTLED) -> my.place = Missing; my.table = 0
    :: else
    fi;
    for (at : 1 .. last) { if :: log[at].writer == ME -> log[at].writer = FORMER :: else fi }
    at = 0; my.role = Following; my.since = 0; my.effect = 0; my.is_rewriting = false;
    my.ticket = 0; my.seen = 0; my.was_true = false;
    land()
}

inline close_batch(begins, ends) {
    has_effect = (my.effect != 0);
    SET(my.batch, ME, (ends && my.table -> my.table : my.effect), begins, ends);
    my.effect = 0; my.flight = Closed
}

active [2] proctype node() {
    byte at;
    bit has_effect;          /* the batch in flight has one of a command */
end:
    do
    /* Raft. */
    :: atomic { term < TERMS && (term || !_pid) ->
           do
           :: last > committed ->
              if :: my.flight == Written && my.index == last -> my.flight = Lost; my.index = 0 :: else fi;
              if :: other.flight == Written && other.index == last -> other.flight = Lost; other.index = 0 :: else fi;
              SET(log[last], 0, 0, 0, 0); last--
           :: break
           od;
           term++; leader = ME; my.leads = term; printf("@ %d is elected in term %d, with %d entries\n", ME, term, last) }
    :: d_step { my.leads && my.leads < term -> my.leads = 0 }
    :: d_step { my.flight == Closed && MAY_WRITE && last < ENTRIES ->
           if
           :: my.leads == term ->
              last++; my.index = last; my.flight = Written;
              SET(log[last], my.batch.writer, my.batch.effect, my.batch.begins_rewrite, my.batch.ends_rewrite);
              printf("@ %d writes entry %d, effect %d\n", ME, last, my.batch.effect)
           :: else -> my.flight = Lost
           fi;
           SET(my.batch, 0, 0, 0, 0) }
    :: d_step { my.flight == Confirming && IS_CONFIRMED -> my.flight = Done; printf("@ %d is confirmed\n", ME) }

    /* machine.rs. */
    :: d_step { my.applied < committed ->
           my.applied++;
           if
           :: my.place == Here -> my.table = AFTER(my.table, log[my.applied].effect)
#ifndef KEEP_STALE           /* mutation: a table comes back although it has missed a batch */
           :: my.place == Lent && log[my.applied].writer && log[my.applied].writer != ME -> my.place = Missing
#endif
           :: else
           fi;
           if :: log[my.applied].begins_rewrite -> my.rewrite = my.applied :: else fi;
           if :: IS_COMPLETE(log[my.applied]) && my.rewrite -> my.base = my.rewrite - 1; my.rewrite = 0 :: else fi;
           if :: my.flight == Written && my.index == my.applied -> my.flight = Done; my.index = 0 :: else fi;
           printf("@ %d applies entry %d\n", ME, my.applied) }
    :: d_step { my.place == Missing && my.role == Following ->
           for (at : my.base + 1 .. my.applied) { my.table = AFTER(my.table, log[at].effect) }
           at = 0; my.place = Here; printf("@ %d reads lock %d from the log\n", ME, my.table) }
#ifdef REWRITE
    :: d_step { my.applied < other.base ->
           my.applied = other.base; my.base = other.base; my.rewrite = 0;
           if :: my.place == Here -> my.table = 0 :: else -> my.place = Missing fi;
           printf("@ %d installs the snapshot at %d\n", ME, my.base) }
    :: d_step { my.applied > my.base ->
           stop_serving(); my.leads = 0; my.place = Here; my.table = 0; my.applied = my.base; my.rewrite = 0;
           printf("@ %d restarts at %d\n", ME, my.base) }
#endif

    /* leading.rs: step 2. */
    :: d_step { my.role == Following && my.place == Here && my.leads ->
           my.role = Opening; my.since = my.leads; my.flight = Closed;
#if defined(NO_BLANK)        /* mutation */
           my.flight = Done
#elif defined(BLANK_ONCE)    /* mutation: a second keyspace of one term has no entry of its own */
           if :: my.opened == my.since -> my.flight = Done :: else fi
#endif
       }
    :: d_step { my.role == Opening && my.flight == Done ->
#ifdef BLANK_ONCE
           my.opened = my.since;
#endif
#ifdef REWRITE
           assert(my.since != term || my.table == truth);
#endif
           land(); my.role = Serving; my.place = Lent; printf("@ %d serves, with lock %d\n", ME, my.table) }
    :: d_step { my.role != Following -> stop_serving(); printf("@ %d stops serving\n", ME) }

    /* Commands. */
    :: atomic { my.role == Serving ->
           if
           :: !my.effect && !my.table && locks < LOCKS -> locks++; my.table = locks; my.effect = locks; printf("@ %d grants %d\n", ME, locks)
           :: !my.effect && my.table -> my.table = 0; my.effect = REMOVE; printf("@ %d releases\n", ME)
           :: skip
           fi;
#ifndef REWRITE
           if :: !my.ticket -> take_ticket() :: skip fi
#endif
       }

    /* Batches: one at a time is in flight. */
    :: d_step { my.role == Serving && my.flight == Idle && my.effect -> close_batch(0, 0) }
    :: d_step { my.role == Serving && my.flight == Idle && !my.effect && my.ticket -> my.flight = Confirming }
#ifdef REWRITE
    :: d_step { my.role == Serving && my.flight == Idle ->
           close_batch(!my.is_rewriting, my.is_rewriting); my.is_rewriting = !my.is_rewriting }
#endif
    :: d_step { my.role == Serving && my.flight == Done ->
           land();
           if :: my.ticket == 1 -> reply() :: my.ticket == 2 -> my.ticket = 1 :: else fi }
    od
}

active proctype majority() {
    byte at;
end:
    do
    :: d_step { committed < last ->
           committed++; at = AFTER(truth, log[committed].effect);
           printf("@ entry %d commits: the lock was %d and is %d\n", committed, truth, at);
           assert(!at || at == truth || !truth && at > highest);
           truth = at; highest = (truth -> truth : highest);
           for (at : 0 .. 1) { nodes[at].was_true = nodes[at].was_true || nodes[at].ticket && nodes[at].seen == truth }
           at = 0 }
    od
}
