/* The job of a request that waits for a lock or a journal (src/node/server/jobs.rs).
 *
 * Two copies of the request arrive on two threads, each with a `respond` or as a poll. Other
 * threads grant the lock, end the flushes, sweep, and close the node. Each of these may never
 * come. An atomic block is one hold of the stripe.
 *
 * Checked when all threads rest: each `respond` was called once, or waits in the job, or was
 * dropped by the close. None waits for a reply that is ready. A job has an alarm that will sweep
 * it. No job outlives the close.
 *
 * Left out: time, so a sweep may find any job idle; the proofs of the lead; the acknowledgement of a
 * wait; the limit on jobs.
 */

/* The job. `respond` is the copy that waits: 1, 2, or 0 for none. */
bool job, has_waiter, is_ready, is_flushed, has_waker;
byte respond;

/* The number of threads within a call. */
byte busy;
bool is_woken, has_alarm, is_closed;
byte alarms;

/* For each copy: whether it has a `respond`, and how often that was called or dropped. */
byte expected[3], ended[3];

#define HAS_REPLY (job && !has_waiter && is_ready && !respond)

inline finish(one) {
    atomic { ended[one] = (one -> ended[one] + 1 : 0); assert(ended[one] <= 1); one = 0 }
}

inline take_job() {
    taken = respond; respond = 0;
    job = false; has_waiter = false; is_ready = false; is_flushed = false; has_waker = false
}

inline clear() { atomic { take_job(); finish(taken) } }

inline resume() {
    atomic {
        if
        :: job && !has_waiter ->
            is_ready = is_flushed;
            has_waker = !is_ready;
            if
            :: is_ready && respond -> take_job(); finish(taken)
            :: else
            fi
        :: else
        fi
    }
}

inline sweep_later() { atomic { alarms = alarms + !has_alarm; has_alarm = true } }

active [2] proctype request() {
    byte me = _pid + 1, own, taken;
    bool waits;
    atomic { busy++;
        if
        :: own = me; expected[me] = 1
        :: skip
        fi
    };
again:
    if
    :: !job
    :: HAS_REPLY ->
        if
        :: atomic { HAS_REPLY -> take_job() }; goto reply
        :: !HAS_REPLY
        fi
    :: atomic { job && !HAS_REPLY ->
        if
        :: own -> taken = respond; respond = own; own = 0
        :: else
        fi };
#ifndef EARLIER_DROPPED
        finish(taken);
#endif
        goto reply
    fi;
    /* It is carried out, and may need no job. */
    if
    :: goto reply
#ifdef REPLACES
    :: atomic {
#else
    :: job -> goto again
    :: atomic { !job ->
#endif
        job = true; respond = own; own = 0; is_ready = false;
        if
        :: has_waiter = true
        :: has_waiter = false
        fi;
        waits = has_waiter }
    fi;
#ifndef NO_FIRST_POLL
    if
    :: !waits -> resume()
    :: atomic { waits -> waits = false }
    fi;
#endif
    sweep_later();
#ifndef CLOSE_NOT_READ
    if
    :: is_closed -> clear()
    :: else
    fi;
#endif
    atomic {
        if
        :: !expected[me] && HAS_REPLY -> take_job()
        :: else
        fi
    };
reply:
    atomic { finish(own); busy-- }
}

active proctype others() {
    byte taken;
end:
    do
    /* The grant. The waiter of a job that was swept may give its draft to the next job. */
    :: atomic { job -> has_waiter = false; has_waker = false;
        /* Its shard may have no journal. */
        if
        :: is_ready = true
        :: is_ready = false
        fi;
        is_flushed = is_ready;
#ifndef SILENT_GRANT
        is_woken = true
#endif
        }
    /* The end of the flush. */
    :: atomic { job && !has_waiter ->
        is_flushed = true; is_woken = is_woken || has_waker; has_waker = false }
    /* The waker of an earlier job may run at any time. */
    :: atomic { is_woken = false; resume() }
    :: atomic { !busy && !is_woken ->
        assert(ended[1] + (respond == 1) == expected[1]);
        assert(ended[2] + (respond == 2) == expected[2]);
        assert(!respond || has_waiter || has_waker);
        assert(!job || alarms && !is_closed) }
    od
}

active proctype sweep() {
    byte taken;
end:
    do
    :: atomic { alarms -> alarms--; busy++;
#ifndef ALARM_CLEARED_LATE
        has_alarm = false
#endif
        };
        if
        :: atomic { take_job();
#ifdef SILENT_SWEEP
            taken = 0;
#endif
            finish(taken) }
        :: skip
        fi;
        if
#ifdef ALARM_CLEARED_LATE
        :: job -> alarms++
        :: else -> has_alarm = false
#else
        :: job -> sweep_later()
        :: else
#endif
        fi;
        busy--
    od
}

active proctype closer() {
    byte taken;
    atomic { is_closed = true; busy++ };
    atomic { clear(); busy-- }
}
