/* The order of a holder's calls, and summaries (src/node/wire.rs, src/node/holder_records/verdicts.rs).
 *
 * The holder locks a key at step 1, rolls that back at any moment, and locks it at step 2. It may
 * prepare, and then commits. Both go by summary, and by name if the record differs. A message may
 * arrive at any later time, any number of times. The shard fails over, and loses what has not
 * committed. A rival takes the key when it is free.
 *
 * Checked: step 2 never meets the lock of step 1. A prepared lock stays. After a success, the
 * rival has not had the key since the grant. Only a failover that loses the grant gives `Lost`,
 * or makes `prepare` send names. A commit leaves no lock.
 *
 * Left out: time, modes, ranges, and collisions of digests.
 */

#define FAILOVERS 2

/* Steps are bits. */
#define FIRST 1
#define SECOND 2

/* Requests. The one by name follows the one by summary. */
#define LOCK 0
#define PREPARE 1
#define COMMIT 3

/* Verdicts are bits too: each copy of a request gets its own. */
#define DONE 1
#define REFUSED 2

typedef Record { byte token; byte steps; bool is_undone; bool has_end; byte released }
Record leader, stored;
byte last_token, failovers;

/* The messages. `granted` has a bit for each token of step 2. */
bool rollback_sent, rollback_answered, sent[5], carries[5];
byte granted, verdicts[5];

/* The coordinator. */
byte token;
bool is_prepared, is_committed;

/* For the checks. `lost` has a bit for each token whose step 2 a failover has lost. */
byte lost, rival_after;
#define HAS(bits, at) ((bits) >> (at) & 1)

#ifdef DIGEST_WITHOUT_TOKEN
#define IS_EQUAL (leader.steps == SECOND)
#else
#define IS_EQUAL (leader.steps == SECOND && leader.token == token)
#endif

#define IS_HELD (leader.token == token && (leader.steps & SECOND))

inline copy(to, from) {
    to.token = from.token; to.steps = from.steps; to.is_undone = from.is_undone;
    to.has_end = from.has_end; to.released = from.released
}

inline grant(step) {
    if
    :: leader.steps == 0 -> last_token++; leader.token = last_token
    :: else
    fi;
    leader.steps = leader.steps | step
}

inline roll_back() {
#ifndef ROLLBACK_FORGOTTEN
    leader.is_undone = true;
#endif
    leader.steps = leader.steps & SECOND;
    leader.token = (leader.steps -> leader.token : 0)
}

inline catch_up(request) {
    if
    :: carries[request] -> roll_back()
    :: else
    fi
}

inline release() {
    leader.released = leader.token; leader.has_end = true; leader.token = 0; leader.steps = 0
}

inline answer(request, verdict) { verdicts[request] = verdicts[request] | verdict }

/* The flush may never end. */
inline answer_durably(request, verdict) {
    if
    ::
#ifndef VERDICT_NOT_DURABLE
        copy(stored, leader);
#endif
        answer(request, verdict)
    :: skip
    fi
}

inline send(request) {
#ifndef NOT_CARRIED
    carries[request] = !rollback_answered;
#endif
    sent[request] = true
}

inline call(request) {
    atomic { send(request) };
    if
    :: verdicts[request] & DONE
    :: verdicts[request] & REFUSED ->
        /* The repeat of a commit finds no record. */
        assert(request == COMMIT || HAS(lost, token));
#ifdef NO_NAMES
        goto failed;
#endif
        atomic { carries[request + 1] = carries[request]; sent[request + 1] = true };
        if
        :: verdicts[request + 1] & DONE
        :: verdicts[request + 1] & REFUSED -> goto failed
        fi;
    fi;
    assert(rival_after < token)
}

active proctype holder() {
    rollback_sent = true;
    atomic { send(LOCK) };
    atomic { granted ->
        do
        :: granted >> (token + 1) -> token++
        :: HAS(granted, token) -> break
        od };
    if
    :: call(PREPARE); is_prepared = true
    :: skip
    fi;
    call(COMMIT);
    is_committed = true;
failed:
    assert(is_committed || HAS(lost, token) && !is_prepared)
}

active proctype shard() {
    do
    :: atomic { !leader.is_undone && !leader.has_end -> grant(FIRST) }
    :: atomic { rollback_sent -> roll_back() }
    :: atomic { rollback_sent -> roll_back();
#ifndef DROPPED_EARLY
        copy(stored, leader);
#endif
        rollback_answered = true }
    :: atomic { sent[LOCK] && !leader.has_end -> catch_up(LOCK);
        assert(!(leader.steps & FIRST));
        grant(SECOND); granted = granted | 1 << leader.token }
    :: atomic { sent[PREPARE] -> catch_up(PREPARE);
        if
        :: IS_EQUAL -> answer_durably(PREPARE, DONE)
        :: else -> answer(PREPARE, REFUSED)
        fi }
    :: atomic { sent[PREPARE + 1] -> catch_up(PREPARE + 1);
        answer_durably(PREPARE + 1, (IS_HELD -> DONE : REFUSED)) }
    :: atomic { sent[COMMIT] -> catch_up(COMMIT);
        if
        :: IS_EQUAL -> release(); answer_durably(COMMIT, DONE)
        :: else -> answer(COMMIT, REFUSED)
        fi }
    :: atomic { sent[COMMIT + 1] -> catch_up(COMMIT + 1);
        /* An end has tokens, and no steps. */
        if
        :: leader.has_end ->
            answer_durably(COMMIT + 1, (leader.released == token -> DONE : REFUSED))
        :: !leader.has_end && IS_HELD -> release(); answer_durably(COMMIT + 1, DONE)
        :: else -> release(); answer_durably(COMMIT + 1, REFUSED)
        fi }
    /* The rival's durable lock, and its release. */
    :: atomic { leader.steps == 0 && !leader.has_end ->
        rival_after = last_token; copy(stored, leader) }
    :: atomic { copy(stored, leader) }
    :: atomic { failovers < FAILOVERS -> failovers++;
        lost = lost | granted & ~(1 << stored.released) &
            ~((stored.steps & SECOND) -> 1 << stored.token : 0);
        copy(leader, stored) }
    :: assert(!is_prepared || leader.token == token || leader.released == token)
    :: assert(!is_committed || leader.steps == 0)
    od
}
