/* The inbox of a call, which wakes it once for several replies (src/node/client/delivery/inbox.rs).
 *
 * The call begins with two requests. Two threads bring replies, also repeated ones. A reply
 * settles its request, or makes the call send a new one. The task may be polled once without a
 * cause. An atomic block is one hold of the inboxes.
 *
 * Checked: the call never sleeps while its inbox settles all open requests, or has a reply that
 * calls for a new one.
 *
 * Left out: the timer. It would hide a lost wake-up as a delay.
 */

#define REQUESTS 3
#define REPLIES 4
#define COUNT(bits) ((bits & 1) + (bits >> 1 & 1) + (bits >> 2 & 1))

/* The inbox. Sets of requests are bits. */
byte replies, settled, unsettled, awaited;
bool has_waker;

byte open = 3, requests = 2, sent, arrived, waking;
bool is_woken, is_asleep;

inline take_replies(waker) {
    atomic {
        has_taken = replies > 0;
        has_waker = waker;
#ifdef AWAITS_ALL_SENT
        awaited = requests;
#else
        awaited = COUNT(open);
#endif
        if
        :: (open & unsettled) && requests < REQUESTS -> open = open | 1 << requests; requests++
        :: else
        fi;
        open = open & ~(settled | unsettled);
        replies = 0; settled = 0; unsettled = 0
    }
}

active proctype call() {
    bool has_taken;
    do
    :: if
        :: sent -> take_replies(false)
        :: else
        fi;
        sent = sent | open;
        if
        :: !open -> break
        :: else
        fi;
#ifdef LATE_WAKER
        take_replies(false);
        has_waker = true;
#else
        take_replies(true);
#endif
#ifdef SLEEPS_AFTER_REPLIES
        has_taken = !open;
#endif
        if
        :: has_taken
        :: else -> is_asleep = true;
end:        atomic { is_woken -> is_woken = false; is_asleep = false }
        fi
    od
}

active [2] proctype courier() {
    byte request;
    bool wakes;
end:
    do
    :: atomic { sent && arrived < REPLIES -> arrived++; replies++;
        if
        :: sent & 1 -> request = 1
        :: sent & 2 -> request = 2
        :: sent & 4 -> request = 4
        fi;
        if
        :: settled = settled | request
        :: unsettled = unsettled | request;
#ifndef ONLY_COUNTS
            wakes = true
#endif
        fi;
        wakes = has_waker && (wakes || replies >= awaited);
        has_waker = has_waker && !wakes;
        waking = waking + wakes;
        request = 0 };
        atomic { is_woken = is_woken || wakes; waking = waking - wakes; wakes = false }
    od
}

active proctype executor() { is_woken = true }

active proctype check() {
    assert(!is_asleep || is_woken || waking || (open & ~settled) && !(open & unsettled))
}
