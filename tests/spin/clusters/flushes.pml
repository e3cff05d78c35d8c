/* Jobs that share the flush of one round of a journal (src/node/server/flushes.rs, and
 * `flush_shards` in src/node/journal/waits.rs).
 *
 * Each request changes its record, joins the last wait of the inbox or adds one, and lists its job
 * for that flush. The leader runs rounds: it reads the records, commits, and ends the waits. An
 * atomic block is one hold of the inbox, or of the list.
 *
 * Checked: no job replies before its change has committed, and each job replies in the end.
 *
 * Left out: shards that close, and timeouts. They end a flush as a round does.
 */

#define JOBS 3

/* A flush is named by its round. */
byte rounds, last_wait;
bool has_ended[JOBS + 1], has_waker[JOBS + 1], is_listed[JOBS + 1];
/* Sets of jobs, as bits. */
byte changed, committed, replied, listed[JOBS + 1];
byte joined;

inline reply(jobs) { assert((committed & jobs) == jobs); replied = replied | jobs }

active [JOBS] proctype request() {
    byte me = 1 << _pid, flush;
    changed = changed | me;
    atomic {
        if
#ifdef JOINS_ANY_ROUND
        :: last_wait && !has_ended[last_wait]
#else
        :: last_wait == rounds + 1
#endif
        :: else -> last_wait = rounds + 1
        fi;
        flush = last_wait
    };
    atomic {
        if
        :: is_listed[flush] -> listed[flush] = listed[flush] | me
        :: else ->
            if
#ifndef RESULT_NOT_READ
            :: has_ended[flush] -> reply(me)
#endif
            :: else ->
                has_waker[flush] = true;
#ifdef LISTED_LATE
                goto late;
#endif
                is_listed[flush] = true;
                listed[flush] = me
            fi
        fi
    };
    goto over;
late:
    atomic { is_listed[flush] = true; listed[flush] = listed[flush] | me };
over:
    joined++
}

active proctype leader() {
    byte read;
    bool wakes;
    do
    :: atomic { last_wait > rounds -> rounds++ };
        read = changed;
        committed = read;
        atomic { has_ended[rounds] = true; wakes = has_waker[rounds] };
        atomic {
            if
            :: wakes -> reply(listed[rounds]); is_listed[rounds] = false; listed[rounds] = 0
            :: else
            fi
        }
    :: atomic { joined == JOBS && last_wait <= rounds -> break }
    od;
    assert(replied == (1 << JOBS) - 1)
}
