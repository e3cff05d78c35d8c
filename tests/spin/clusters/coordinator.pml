/* A coordinator's request for one lock, against its end (src/node/client.rs).
 *
 * The guard asks, and another thread ends the holder at any moment: a cancelled future, a drop or a handle. A message that
 * was sent may arrive at any later time, and any number of times. The shard fails over, and loses what has not committed.
 * A rival takes the key when it is free.
 *
 * Checked: once the coordinator has stopped repeating its end, the holder has no lock, now or later. While the guard
 * counts on its lock, the rival has none, and has had none since the grant.
 *
 * Left out: time. So no lock expires, and no shard forgets an end.
 */

#define FREE 0
#define RIVAL 9
#define MOST_TOKENS 3

/* The leader's state, and what has committed. `lock` is FREE, RIVAL, or a token of the holder. */
byte lock, stored_lock;
bool has_end, stored_end;
byte last_token, rival_after;

/* The messages that were sent. */
bool lock_sent, prepare_sent, end_sent, granted[MOST_TOKENS + 1], prepared, end_done;

/* The coordinator. */
bool asked, ended, stopped, counts_on_it;
byte token;

inline flush() { stored_lock = lock; stored_end = has_end }

active proctype guard() {
end:
#ifdef NOTED_LATE
    atomic { !ended -> lock_sent = true };
#else
    atomic { !ended -> asked = true };
    lock_sent = true;
#endif
end_asked:
    atomic {
        if
        :: granted[1] -> token = 1
        :: granted[2] -> token = 2
        :: granted[3] -> token = 3
        fi;
        asked = true
    };
    prepare_sent = true;
end_held:
#ifdef LATE_REPLY_COUNTS
    atomic { prepared -> counts_on_it = true }
#else
    atomic { prepared && !ended -> counts_on_it = true }
#endif
}

active proctype ender() {
    bool has_step;
    atomic { ended = true; counts_on_it = false; has_step = asked };
    if
    :: has_step -> end_sent = true; end_done
    :: else
    fi;
    stopped = true
}

active proctype shard() {
end:
    do
    :: atomic { lock_sent && !has_end && lock == FREE && last_token < MOST_TOKENS ->
        last_token++; lock = last_token; granted[lock] = true }
#ifdef NO_TOKEN
    :: atomic { prepare_sent && lock != FREE && lock != RIVAL -> flush(); prepared = true }
#else
    :: atomic { prepare_sent && lock == token -> flush(); prepared = true }
#endif
    :: atomic { end_sent ->
        lock = (lock == RIVAL -> RIVAL : FREE);
#ifndef END_FORGOTTEN
        has_end = true;
#endif
#ifndef END_NOT_DURABLE
        flush();
#endif
        end_done = true }
    :: atomic { lock == FREE -> lock = RIVAL; rival_after = last_token; flush() }
    :: atomic { lock == RIVAL -> lock = FREE }
    :: atomic { flush() }
    :: atomic { lock = stored_lock; has_end = stored_end }
    :: assert(!stopped || lock == FREE || lock == RIVAL)
    :: assert(!counts_on_it || lock != RIVAL && rival_after < token)
    od
}
