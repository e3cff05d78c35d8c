/* Calls that wait for the one slot of a window (src/node/client/peers/line.rs, and
 * src/node/client/delivery/inbox.rs).
 *
 * A call asks under the lock of the peers, and leaves its waker later, under that of the inboxes.
 * In between, another thread may give it the slot and nudge it. A call that sleeps may be dropped,
 * also just as it gets the slot. An atomic block is one hold of either lock.
 *
 * Checked: one call at a time sends, and none sleeps for good.
 *
 * Left out: the timers. They would hide a lost wake-up or a lost slot as a delay.
 */

#define CALLS 3
#define NONE CALLS

byte slot = NONE, sending, ended;
bool waits[CALLS], is_nudged[CALLS], has_waker[CALLS], is_woken[CALLS], is_dropped[CALLS];

inline admit() {
    if
    :: slot == NONE && (waits[0] || waits[1] || waits[2]) ->
        slot = (waits[0] -> 0 : (waits[1] -> 1 : 2));
        waits[slot] = false;
        admitted = slot
    :: else
    fi
}

active [CALLS] proctype call() {
    byte admitted = NONE;
    bool has_slot, has_news, wakes;
    do
    :: atomic {
            if
            :: slot == _pid || slot == NONE && !(waits[0] || waits[1] || waits[2]) ->
                slot = _pid; has_slot = true
            :: else -> waits[_pid] = true
            fi
        };
        if
        :: has_slot -> sending++; assert(sending == 1); sending--; break
        :: else
        fi;
        atomic { has_news = is_nudged[_pid]; is_nudged[_pid] = false; has_waker[_pid] = true };
        if
        :: has_news
        :: !has_news && is_woken[_pid] -> is_woken[_pid] = false
        :: !has_news && is_dropped[_pid] -> break
        fi
    od;
    atomic {
        waits[_pid] = false;
        if
#ifdef DROP_KEEPS_SLOT
        :: has_slot -> slot = NONE
#else
        :: slot == _pid -> slot = NONE
#endif
        :: else
        fi;
#ifdef ONLY_REPLIES_ADMIT
        if
        :: has_slot -> admit()
        :: else
        fi
#else
        admit()
#endif
    };
    if
    :: admitted != NONE ->
        atomic {
#ifndef ONLY_WAKES
            is_nudged[admitted] = true;
#endif
            wakes = has_waker[admitted]; has_waker[admitted] = false
        };
        is_woken[admitted] = is_woken[admitted] || wakes
    :: else
    fi;
    ended++
}

active proctype caller() {
    if
    :: is_dropped[0] = true
    :: is_dropped[1] = true
    :: is_dropped[2] = true
    :: skip
    fi
}

active proctype check() { timeout -> assert(ended == CALLS) }
