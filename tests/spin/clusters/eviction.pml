/* A takeover before the end of a term: two members, and one key. The rules are "Acknowledged deadlines" and
 * "Proof of lead" in src/node/cluster/member/journaled.rs.
 *
 * What is checked:
 *  - No caller is told that it has the key while another one counts on it, and tokens rise.
 *  - An answer that changes nothing is not stale: no other member has granted since.
 *
 * What stands for what:
 *  - Suspicion: member 0 is evicted at any time, rightly or not. It may never notice, as in a partition from the store.
 *  - An append begins, commits if the session lives, and is confirmed, at three times. Each may be as late as it likes.
 *  - Time: each timer counts down in ticks. Any number of ticks between two steps is a pause.
 *  - With UNFENCED, member 0 tells a caller at once, and that holder relies on the term. Hooks do the same.
 *
 * Ghosts: `holder`, the token on which a caller counts; `last_token`.
 */
#define TERM 4
#define PROOF 2
#define GRANTS 2

byte session = TERM, term = TERM, wait;  /* of member 0; the wait of member 1 */
bit is_recovering;
byte recovered;  /* what member 1 has read in the stream */
byte stream[2], table[2], grants[2], proof[2], next_proof[2];
bit serves[2], is_dirty[2];
byte append[2];  /* 0 none, 1 begun, 2 committed */
byte holder, last_token;
bit holder_needs_term;

#define DOWN(timer) timer = (timer > 0 -> timer - 1 : 0)
#define LIVES (_pid == 1 || session > 0)
#define ANSWERS (serves[_pid] && (_pid == 1 || term > 0))
#ifdef UNFENCED
#define IS_FENCED (_pid == 1)
#else
#define IS_FENCED 1
#endif

inline tell(token) {
    assert(!holder && token > last_token);
    holder = token;
    last_token = token
}

active [2] proctype member() {
    serves[_pid] = (_pid == 0);
end:
    do
    :: d_step { ANSWERS && !table[_pid] && !is_dirty[_pid] && !append[_pid] && grants[_pid] < GRANTS ->
        grants[_pid]++;
        table[_pid] = 10 * _pid + grants[_pid];
        is_dirty[_pid] = 1;
#ifdef TELLS_EARLY
        tell(table[_pid])
#else
        if
        :: !IS_FENCED -> tell(table[_pid]); holder_needs_term = 1
        :: else
        fi
#endif
    }
    :: d_step { ANSWERS && table[_pid] && !is_dirty[_pid] && !append[_pid] ->
        if
        :: holder == table[_pid] -> holder = 0; holder_needs_term = 0
        :: else
        fi;
        table[_pid] = 0;
        is_dirty[_pid] = 1
    }
    :: d_step { serves[_pid] && !append[_pid] -> append[_pid] = 1; next_proof[_pid] = PROOF }
#ifdef ANY_SESSION
    :: d_step { append[_pid] == 1 -> stream[_pid] = table[_pid]; append[_pid] = 2 }
#else
    :: d_step { append[_pid] == 1 && LIVES -> stream[_pid] = table[_pid]; append[_pid] = 2 }
#endif
    :: d_step { append[_pid] == 2 ->
        append[_pid] = 0;
#ifdef PROOF_FROM_THE_END
        proof[_pid] = PROOF;
#else
        proof[_pid] = next_proof[_pid];
#endif
#ifndef TELLS_EARLY
        if
        /* A successor that has ended this lease has waited for its deadline, which the caller knows. */
        :: is_dirty[_pid] && table[_pid] && IS_FENCED && (_pid == 1 || !serves[1] || !grants[1] && !is_dirty[1] && table[1] == table[0]) ->
            tell(table[_pid])
        :: is_dirty[0] && table[0] && _pid == 0 && IS_FENCED && serves[1] && stream[0] != recovered -> tell(table[0])
        :: else
        fi;
#endif
        is_dirty[_pid] = 0
    }
#ifdef NO_PROOF
    :: d_step { _pid == 0 && ANSWERS && !is_dirty[0] -> assert(!serves[1]) }
#else
    :: d_step { _pid == 0 && ANSWERS && !is_dirty[0] && (proof[0] > 0 || !IS_FENCED) -> assert(!serves[1]) }
#endif
    :: d_step { _pid == 0 && session > 0 -> session = TERM; term = TERM }
#ifdef EVICTS_ANY
    :: d_step { _pid == 0 -> session = 0 }
#else
    :: d_step { _pid == 0 && IS_FENCED -> session = 0 }
#endif
#ifdef READS_EARLY
    :: d_step { _pid == 1 && !is_recovering -> is_recovering = 1; recovered = stream[0]; wait = PROOF }
#else
    :: d_step { _pid == 1 && !is_recovering && session == 0 -> is_recovering = 1; recovered = stream[0]; wait = PROOF }
#endif
#ifdef NO_WAIT
    :: d_step { _pid == 1 && is_recovering && !serves[1] -> table[1] = recovered; serves[1] = 1 }
#else
    :: d_step { _pid == 1 && is_recovering && !serves[1] && session == 0 && wait == 0 -> table[1] = recovered; serves[1] = 1 }
#endif
    od
}

active proctype clock() {
end:
    do
    :: d_step {
        DOWN(session); DOWN(term); DOWN(wait);
        DOWN(proof[0]); DOWN(next_proof[0]); proof[1] = 0; next_proof[1] = 0;
        if
        :: holder_needs_term && term == 0 -> holder = 0; holder_needs_term = 0
        :: else
        fi
    }
    od
}
